"""The tests of each release that ``test_library.py`` runs, and those that it leaves out."""

SUITES = {
    "c02c13a8": (  # 0.4.0
        "tests/library",
        "tests/embedded",
        "tests/client",
        "tests/interrupts",
        "tests/backup/test_library.py",
    ),
    "e396f682": (  # 0.5.0
        "tests/core/library",
        "tests/core/embedded",
        "tests/core/client",
        "tests/core/interrupts",
        "tests/core/patched",
        "tests/core/sharing",
        "tests/core/backup/test_library.py",
    ),
}

EXCEPTIONS = {
    "c02c13a8": {
        "tests/library/test_recipes.py::test_queues": (
            "a job that fails twice backs off, so the next one passes it; both run"
        ),
        "tests/library/test_stores.py::test_invalid_settings_are_rejected": (
            "the message for read_only=True now recommends shared=True"
        ),
        "tests/embedded/test_store.py::test_rejects_newer_format": (
            "it edits the format number 1 in a file that now has a later one"
        ),
        "tests/embedded/test_waits.py": "it imports a private module that has moved",
        "tests/interrupts/test_late_wakeups.py": "it patches a private name that has moved",
        "tests/client/test_lifecycle.py::test_fork": (
            "a client works in a forked child, where it raised an error"
        ),
    },
    "e396f682": {
        "tests/core/library/test_codecs.py::test_exactly_the_changed_values_are_refused": (
            "by default they are written with a warning, since 0.4.0 wrote them"
        ),
        "tests/core/library/test_codecs.py::test_refusals_name_the_place": (
            "the same; the refusals need lossy=False"
        ),
        "tests/core/library/test_get_many.py::test_one_revision_despite_writes": (
            "it expects a second read after a compaction; few keys are now read at once"
        ),
        "tests/core/library/test_locks.py::"
        "test_a_thread_that_lost_the_lock_leaves_its_successor_alone": (
            "at its end, a thread that has left its block releases another's lock"
        ),
    },
}
