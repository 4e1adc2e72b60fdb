"""Tests of the slow-request log, the sampling of calls and ``ctl top``."""
