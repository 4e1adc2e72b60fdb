"""Private utilities for all layers. ``interfaces.plugin_tools`` exports some of them."""
