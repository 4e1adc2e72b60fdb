"""``revstore scale-down``: removes members from a cluster with ``--auto-membership``.

Stopping a member never removes it, because that looks the same as a restart. So run this
before the surplus members are stopped. It parses a server's flags, and sends its
requests to the members' peer URLs.
"""

from __future__ import annotations

import asyncio

import click

from revstore.cli import output
from revstore.common import logs
from revstore.errors import Unavailable, UsageError
from revstore.plugin.manager import PluginManager
from revstore_features.membership.automatic.surplus import remove_surplus
from revstore_features.membership.flags import omits_members
from revstore_features.membership.startup import make_messenger
from revstore_member.server.config.formats import Format, parse_value
from revstore_member.server.config.load import load_config
from revstore_member.server.config.parser import parse_flags
from revstore_member.server.member_settings import member_settings
from revstore_member.server.server import peer_settings


def _duration(text: str) -> float:
    return float(parse_value(Format.DURATION, text))


@click.command(
    "scale-down",
    context_settings={"ignore_unknown_options": True, "help_option_names": ["--help"]},
)
@click.option(
    "--timeout",
    "timeout_s",
    type=_duration,
    default="4m",
    metavar="DURATION",
    help="Give up after this time; the default is 4m.",
)
@click.option(
    "--if-shorter",
    is_flag=True,
    help="Do nothing unless --initial-cluster omits a member of --previous-cluster.",
)
@click.argument("serve_flags", nargs=-1, type=click.UNPROCESSED)
def scale_down(
    timeout_s: float, if_shorter: bool, serve_flags: tuple[str, ...]
) -> None:
    """Remove the members that --initial-cluster omits.

    Pass the flags of a member that stays, with the shorter --initial-cluster. The
    members must run with --auto-membership. They are removed one at a time, and only
    while a majority of the others is healthy.
    """
    flags = parse_flags(serve_flags)
    if "help" in flags:  # As an option of click, -h would match -heartbeat-interval.
        click.echo(click.get_current_context().get_help())
        return
    loaded = load_config(flags)
    config = loaded.config
    # The default lists one member, so a forgotten flag would remove all others.
    if loaded.origins["initial-cluster"].startswith("derived"):
        raise UsageError("list the members that stay in --initial-cluster")
    is_shorter = omits_members(config.initial_cluster, config.get("previous-cluster"))
    if if_shorter and not is_shorter:
        click.echo("Nothing to do: --initial-cluster has all of --previous-cluster.")
        return
    output.warn(*loaded.warnings)
    settings = member_settings(loaded)
    peers = peer_settings(
        config,
        PluginManager(),
        settings.consensus.options,
        loaded.peer_transport_options,
    )
    with logs.setup(config.log_level, "console", ("stderr",), None):
        # A member whose list is shorter than --previous-cluster never creates a
        # cluster, so there is no point in waiting for that.
        removal = remove_surplus(
            settings, make_messenger(peers), timeout_s, awaits_founding=not is_shorter
        )
        if obstacle := asyncio.run(removal):
            raise Unavailable(f"the scale-down is not complete: {obstacle}")
    click.echo(
        f"The cluster has no members besides {', '.join(config.initial_cluster)}."
    )
