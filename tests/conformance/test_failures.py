"""A failure points to the plugin's line, and not to one of revstore's own."""

import pytest

from revstore.plugin.sources import FEATURES
from revstore_conformance.failures import plugin_location


@pytest.mark.parametrize(
    "module", [*FEATURES.values(), "revstore_commands.offline.restore"]
)
def test_feature_is_not_taken_for_the_plugin(module):
    """The plugin calls code that raises."""
    host = {"__name__": module}
    exec("def fail(): raise OSError", host)
    plugin = {"__name__": "revstore_mykv.backend", "fail": host["fail"]}
    exec("def write(): fail()", plugin)
    with pytest.raises(OSError, match=r"^$") as raised:
        plugin["write"]()
    assert plugin_location(raised.value).endswith(" in write")
