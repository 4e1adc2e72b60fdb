"""Transactions, elections and registrations on a cluster that suffers each fault."""

import random
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count

import pytest

from revstore import Get, Put
from revstore.codecs import Json
from revstore.errors import ApiError, OutcomeUnknown, Unavailable
from revstore.recipes import Election, Registration
from tests.support.faults.faulty_cluster import KINDS, faulty_cluster
from tests.support.process import wait_for

ACCOUNTS = "abcd"
TOTAL = 20
TTL_S = 2
PAUSE_S = 0.03


class Bank:
    """Moves money between accounts, which exist only while they have some."""

    def __init__(self, client):
        self.accounts = client.namespace("accounts/", Json(int))
        self.receipts = client.namespace("receipts/", Json(int))
        self.accounts.put("a", TOTAL)
        self.numbers = count()
        self.acknowledged, self.unknown = [], []

    def transfer(self, choices):
        receipt = b"%d" % next(self.numbers)
        payer, payee = choices.sample(ACCOUNTS, 2)
        wish = choices.randrange(1, TOTAL)

        def move(tx):
            balance = tx.get(payer, 0)
            amount = min(balance, wish)
            tx.put(payer, balance - amount) if amount < balance else tx.delete(payer)
            if amount:
                tx.put(payee, tx.get(payee, 0) + amount)
            tx.on(self.receipts).put(receipt, amount)

        try:
            self.accounts.transact(move)
        except OutcomeUnknown:
            self.unknown.append(receipt)
        else:
            self.acknowledged.append(receipt)

    def audit(self):
        def check(tx):
            assert sum(tx.get(name, 0) for name in ACCOUNTS) == TOTAL

        self.accounts.transact(check)

    def check_receipts(self, lost):
        """Each transfer was applied at most once, as its caller was told."""
        acknowledged = set(self.acknowledged)
        versions = {pair.key: pair.version for pair in self.receipts.range()}
        assert set(versions.values()) == {1}
        assert acknowledged - lost <= versions.keys() <= {*acknowledged, *self.unknown}


class Government:
    """Writes in the name of every leader that there has ever been."""

    def __init__(self, client):
        self.client = client
        self.terms = []
        self.outcomes = Counter()
        self.regular_writes = 0
        self.is_canceled = threading.Event()
        """A canceled term is lost, but leads until it is released."""

    def lead(self, leadership):
        self.terms.append((leadership, leadership.holds))
        leadership.wait_lost()

    def write_for_all(self):
        for leadership, old_holds in self.terms.copy():
            # A paused process would use the condition that it got at first.
            self.write(leadership.fence, old_holds)
            was_lost = leadership.lost and not self.is_canceled.is_set()
            if self.write(leadership.fence, leadership.holds):
                assert not was_lost
                self.regular_writes += 1

    def write(self, fence, holds):
        result = self.client.txn([holds], [Put("decree", ""), Get(prefix="leader/")])
        self.outcomes[result.succeeded] += 1
        if result.succeeded:
            assert fence == min(pair.create_revision for pair in result.results[1].kvs)
        return result.succeeded


@pytest.mark.slow
@pytest.mark.sample("revstore")
@pytest.mark.parametrize("kind", KINDS)
def test_faults(tmp_path, kind):
    """Sums stay, only the leader writes, and registrations and observers recover."""
    stop = threading.Event()

    def repeat(step):
        while not stop.wait(PAUSE_S):
            with suppress(ApiError, Unavailable):
                step()

    with ExitStack() as stack:
        cluster = stack.enter_context(faulty_cluster(tmp_path, kind))
        patient = stack.enter_context(cluster.connect())
        client = patient.with_options(timeout_s=2)
        bank, government = Bank(client), Government(client)
        worker = stack.enter_context(Registration(patient, "worker", "1", ttl_s=TTL_S))
        candidates = [Election(client, "leader", ttl_s=TTL_S) for _ in range(2)]
        observer, observed = Election(patient, "leader"), []
        steps = [partial(bank.transfer, random.Random(seed)) for seed in range(3)]
        steps += [bank.audit, government.write_for_all]
        pool = stack.enter_context(ThreadPoolExecutor(16))
        jobs = [pool.submit(repeat, step) for step in steps]
        jobs += [pool.submit(each.run, "", government.lead) for each in candidates]
        jobs.append(pool.submit(lambda: [*map(observed.append, observer.observe())]))
        running = stack.enter_context(ExitStack())
        running.callback(stop.set)
        for election in (*candidates, observer):
            running.callback(election.cancel)
        running.callback(government.is_canceled.set)

        def wait(condition, what):
            def check():
                assert not [job.result() for job in jobs if job.done()]
                return condition()

            wait_for(check, what, poll_s=PAUSE_S)

        def progress():
            transfers, decrees = len(bank.acknowledged), government.regular_writes
            wait(lambda: len(bank.acknowledged) > transfers + 10, "transfers")
            wait(lambda: government.regular_writes > decrees + 2, "a leader's writes")

        progress()
        with cluster.killed(cluster.leader()):
            progress()
        cluster.compact()
        with cluster.partitioned(cluster.leader()):
            progress()
        progress()
        in_backup = set(bank.acknowledged)
        backup = cluster.backup()
        worker.put("2")
        with cluster.unreachable():
            wait(lambda: all(term.lost for term, _ in government.terms), "the loss")
        progress()
        cluster.restore(backup)
        lost = set(bank.acknowledged) - in_backup
        progress()

        def has_recovered():
            pair = patient.get("worker")
            return pair and pair.value == b"2" and observed[-1] == observer.leader()

        wait(has_recovered, "the registration and the observer")
        running.close()
        for job in jobs:
            job.result()
        bank.audit()
        bank.check_receipts(lost)
        assert government.outcomes[False]


@pytest.mark.sample("*revstore*")
@pytest.mark.parametrize("kind", KINDS)
def test_followers_leave_a_member_that_is_cut_off(tmp_path, kind):
    """Its watches stay quiet, so the next candidate would never learn that it leads."""
    with ExitStack() as stack:
        cluster = stack.enter_context(faulty_cluster(tmp_path, kind))
        pool = stack.enter_context(ThreadPoolExecutor())
        healthy = cluster.leader()
        cut_off = next(member for member in cluster.members if member is not healthy)
        first = stack.enter_context(cluster.connect(healthy))
        second = stack.enter_context(cluster.connect(cut_off))
        term = Election(first, "e", ttl_s=600).lead("first")
        election, seen = Election(second, "e", ttl_s=600), []
        campaign = pool.submit(election.lead, "second")
        pool.submit(lambda: [seen.append(pair.value) for pair in election.observe()])
        wait_for(lambda: seen and first.count(prefix="e/") == 2, "the campaign")
        term.proclaim("watched")
        wait_for(lambda: b"watched" in seen, "the observer's watch")
        second.sync_endpoints()
        with cluster.partitioned(cut_off):
            term.release()
            wait_for(campaign.done, "the second term")
            wait_for(lambda: b"second" in seen, "the observer")
        assert not campaign.result().lost
