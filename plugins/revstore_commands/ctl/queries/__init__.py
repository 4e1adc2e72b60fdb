"""Questions about a store, shared by ``revstore ctl`` and the web console."""
