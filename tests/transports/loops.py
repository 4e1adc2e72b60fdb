"""Loop factories for ``asyncio.Runner``, one per supported event loop."""

from __future__ import annotations

import uvloop

LOOPS = {"asyncio": None, "uvloop": uvloop.new_event_loop}
