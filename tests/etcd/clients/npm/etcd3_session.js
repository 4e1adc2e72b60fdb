// A session with the npm client etcd3 1.1. Takes HOST and PORT, and prints one line of JSON.
'use strict';

const { once } = require('node:events');
const { Etcd3 } = require('etcd3');

const WAIT_MS = 20000;
const results = {};

/** Records a result. */
function record(name, value) {
  if (name in results) throw new Error(`duplicate name ${name}`);
  results[name] = value;
}

/** Records the error that a promise rejects with. */
async function recordError(name, promise) {
  try {
    await promise;
  } catch (error) {
    record(name, [error.constructor.name, error.message]);
    return;
  }
  throw new Error(`${name}: the promise did not reject`);
}

/** Returns the fields of a key-value pair without its lease id, which is random. */
function pair(kv) {
  return [kv.key.toString(), kv.value.toString(), kv.create_revision, kv.mod_revision, kv.version];
}

async function keysAndValues(client) {
  for (const name of ['a', 'b', 'c']) {
    const put = await client.put(`kv/${name}`).value(`value ${name}`);
    record(`put ${name}`, put.header.revision);
  }
  record('previous', pair(await client.put('kv/a').value('new').getPrevious()));
  record('touch', (await client.put('kv/b').touch()).header.revision);
  record('get', await client.get('kv/a').string());
  record('get serializable', await client.get('kv/b').serializable(true).string());
  record('get none', await client.get('kv/none'));
  record('exists', await client.get('kv/a').exists());
  record('old', await client.get('kv/a').revision(2).string());
  record('response', (await client.get('kv/a').exec()).kvs.map(pair));
  await client.put('kv/json').value(JSON.stringify({ deep: [1, 'two'] }));
  record('json', await client.get('kv/json').json());
  await client.put('kv/number').value(42);
  record('number', await client.get('kv/number').number());
  const bytes = Buffer.from([0, 1, 254, 255]);
  await client.put(Buffer.concat([Buffer.from('raw/'), bytes])).value(bytes);
  const raw = await client.getAll().prefix('raw/').exec();
  record('raw', raw.kvs.map((kv) => [kv.key.toString('hex'), kv.value.toString('hex')]));
  await client.put('kv/large').value('x'.repeat(300000));
  record('large', (await client.get('kv/large').string()).length);
  record('prefix', await client.getAll().prefix('kv/a').strings());
  record('keys', await client.getAll().prefix('kv/').sort('Mod', 'Descend').limit(3).keys());
  record('count', await client.getAll().prefix('kv/').count());
  record('range', await client.getAll().inRange({ start: 'kv/a', end: 'kv/c' }).strings());
  record('newer', await client.getAll().prefix('kv/').minModRevision(5).keys());
  record('all', await client.getAll().count());
  const deleted = await client.delete().key('kv/c').getPrevious();
  record('delete, previous', deleted.map(pair));
  record('delete none', (await client.delete().key('kv/c')).deleted);
  record('delete range', (await client.delete().range(client.range({ start: 'kv/a', end: 'kv/b' }))).deleted);
  record('delete prefix', (await client.delete().prefix('kv/')).deleted);
  await recordError('empty key', client.put('').value('x').exec());
  await recordError('future revision', client.get('kv/a').revision(1000000).string());
}

async function transactions(client) {
  await client.put('t/a').value('1');
  const result = await client
    .if('t/a', 'Value', '==', '1')
    .and('t/a', 'Version', '>', 0)
    .and('t/none', 'Create', '==', 0)
    .and('t/a', 'Mod', '!=', 1)
    .then(client.put('t/b').value('2'), client.get('t/a'), client.delete().key('t/a'))
    .else(client.put('t/b').value('0'))
    .commit();
  record('txn', [result.succeeded, result.responses.map((item) => item.response)]);
  record('txn read', result.responses[1].response_range.kvs.map(pair));
  const failed = await client
    .if('t/b', 'Value', '<', '1')
    .then(client.put('t/d').value('4'))
    .else(client.get('t/b'))
    .commit();
  record('txn failed', [failed.succeeded, failed.responses[0].response_range.kvs.map(pair)]);
  record('after', await client.getAll().prefix('t/').strings());
  await recordError(
    'twice',
    client
      .if('t/b', 'Version', '>', 0)
      .then(client.put('t/e').value('1'), client.put('t/e').value('2'))
      .commit(),
  );
  await client.put('t/count').value(5);
  const stepped = await Promise.all(
    [1, 2, 3].map((step) =>
      client.stm({ retries: 20 }).transact(async (tx) => {
        const before = await tx.get('t/count').number();
        await tx.put('t/count').value(before + step);
        return step;
      }),
    ),
  );
  record('stm', [stepped, await client.get('t/count').number()]);
}

async function leases(client) {
  const lease = client.lease(600, { autoKeepAlive: false });
  const id = await lease.grant();
  await lease.put('l/a').value('1');
  await client.put('l/b').lease(id).value('2');
  const info = await client.leaseClient.leaseTimeToLive({ ID: id, keys: true });
  record('lease', [info.grantedTTL, info.keys.map(String).sort()]);
  record('lease left', Number(info.TTL) > 590 && Number(info.TTL) <= 600);
  record('keep alive', (await lease.keepaliveOnce()).TTL);
  record('key lease', (await client.get('l/a').exec()).kvs[0].lease === id);
  await lease.revoke();
  record('revoked', await client.getAll().prefix('l/').strings());
  await recordError('gone', client.put('l/c').lease(id).value('3').exec());
  const renewedLease = client.lease(600);
  const renewed = once(renewedLease, 'keepaliveSucceeded');
  await renewedLease.grant();
  record('auto keep-alive', (await renewed)[0].TTL);
  await renewedLease.revoke();
  record('lock', await client.lock('door').ttl(60).do(async () => 'inside'));
  const held = await client.lock('gate').ttl(60).acquire();
  await recordError('locked', client.lock('gate').ttl(60).acquire());
  await held.release();
  await (await client.lock('gate').ttl(60).acquire()).release();
}

/** Resolves to the next `count` events of a watcher. */
function events(watcher, count) {
  const received = [];
  return new Promise((resolve, reject) => {
    const collect = (kind) => (kv, previous) => {
      received.push([kind, pair(kv), previous ? pair(previous) : null]);
      if (received.length === count) resolve(received.slice());
    };
    watcher.on('put', collect('put')).on('delete', collect('delete')).on('error', reject);
  });
}

async function watches(client) {
  const first = (await client.put('w/a').value('1')).header.revision;
  await client.put('w/b').value('2');
  await client.delete().key('w/a');
  const past = client.watch().prefix('w/').withPreviousKV().startRevision(first).watcher();
  record('history', await events(past, 3));
  const live = await client.watch().key('w/live').create();
  const deletes = await client.watch().prefix('w/').ignore('put').create();
  const liveEvents = Promise.all([events(past, 3), events(live, 3), events(deletes, 1)]);
  await client.put('w/live').value('x');
  await client.put('w/live').value('y');
  await client.delete().key('w/live');
  record('live', await liveEvents);
  await Promise.all([past.cancel(), live.cancel(), deletes.cancel()]);
  const lateWatcher = await client.watch().key('w/live').create();
  const nextEvent = events(lateWatcher, 1);
  await client.put('w/live').value('after others were cancelled');
  record('another', await nextEvent);
  await lateWatcher.cancel();
  const namespace = client.namespace('space/');
  const namespaceWatcher = await namespace.watch().prefix('').create();
  const namespaceEvent = events(namespaceWatcher, 1);
  await namespace.put('w').value('1');
  record('namespace', [await namespaceEvent, await client.get('space/w').string()]);
  await namespaceWatcher.cancel();
}

async function elections(client) {
  const election = client.election('head', 60);
  const campaign = election.campaign('first');
  await once(campaign, 'elected');
  record('leader', await election.leader());
  const observer = await election.observe();
  await campaign.proclaim('still first');
  while (observer.leader() !== 'still first') await once(observer, 'change');
  record('observed', observer.leader());
  await observer.cancel();
  await campaign.resign();
  record('resigned', (await election.leader()) === undefined);
}

async function maintenance(client) {
  const status = await client.maintenance.status();
  const members = await client.cluster.memberList({});
  record('is leader', members.members.map((item) => item.ID === status.leader));
  record('member', members.members.map((item) => item.clientURLs.length));
  record('alarms', (await client.maintenance.alarm({ action: 'Get' })).alarms);
  const revision = Number((await client.put('m/a').value('1')).header.revision);
  await client.kv.compact({ revision, physical: true });
  await recordError('compacted', client.get('m/a').revision(revision - 1).string());
}

async function users(client, host) {
  await client.role('writer').create();
  await client.role('writer').grant({ permission: 'Readwrite', range: client.range({ prefix: 'u/' }) });
  await client.user('ann').create('secret');
  await client.user('ann').addRole('writer');
  await client.user('root').create('secret');
  await client.role('root').create();
  await client.user('root').addRole('root');
  record('users', (await client.getUsers()).map((item) => item.name).sort());
  await client.auth.authEnable();
  const root = new Etcd3({ hosts: host, auth: { username: 'root', password: 'secret' } });
  const ann = new Etcd3({ hosts: host, auth: { username: 'ann', password: 'secret' } });
  await ann.put('u/a').value('writer');
  record('allowed', await ann.get('u/a').string());
  await recordError('denied', ann.put('v/a').value('x').exec());
  await recordError('anonymous', client.get('u/a').string());
  await root.auth.authDisable();
  root.close();
  ann.close();
}

async function main() {
  const host = process.argv.slice(2).join(':');
  const client = new Etcd3({ hosts: host });
  await keysAndValues(client);
  await transactions(client);
  await leases(client);
  await watches(client);
  await elections(client);
  await maintenance(client);
  await users(client, host);
  client.close();
  process.stdout.write(`${JSON.stringify(results)}\n`);
  process.exit(0);
}

setTimeout(() => {
  process.stderr.write(`timed out; results: ${JSON.stringify(results)}\n`);
  process.exit(1);
}, 4 * WAIT_MS).unref();
main().catch((error) => {
  process.stderr.write(`${error.stack}\nresults: ${JSON.stringify(results)}\n`);
  process.exit(1);
});
