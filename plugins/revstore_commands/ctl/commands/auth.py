"""``revstore ctl auth, user, role``."""

from __future__ import annotations

import click

from revstore.cli import output
from revstore.cli.output import bytes_fields
from revstore.client.raw import make_span
from revstore.errors import UsageError
from revstore_commands.ctl.commands import simple
from revstore_commands.ctl.commands.session import (
    Session,
    ask_password,
    command,
    display,
)
from revstore_commands.ctl.commands.values import Span, key_arguments


@click.group()
def auth() -> None:
    """Enable or disable authentication."""


@command(auth, "enable")
async def enable(session: Session) -> None:
    """Enable authentication. Requires a root user with the root role."""
    await session.client.auth.enable()
    session.print({"enabled": True}, "Authentication Enabled")


@command(auth, "disable")
async def disable(session: Session) -> None:
    """Disable authentication."""
    await session.client.auth.disable()
    session.print({"enabled": False}, "Authentication Disabled")


@command(auth, "status")
async def status(session: Session) -> None:
    """Show whether authentication is enabled."""
    auth_status = await session.client.auth.status()
    session.print(
        {"enabled": auth_status.enabled, "revision": auth_status.revision},
        f"Authentication Status: {str(auth_status.enabled).lower()}\n"
        f"AuthRevision: {auth_status.revision}",
    )


@click.group()
def user() -> None:
    """Manage users."""


def _ask_new_password(name: str, flag: str) -> str:
    password = ask_password(f"password for {name}: ", flag)
    if ask_password("confirm password: ", flag) != password:
        raise UsageError("the passwords do not match")
    return password


@command(user, "add")
@click.argument("name", metavar="NAME[:PASSWORD]")
@click.option("--new-user-password", default=None, help="Password for the new user.")
@click.option("--no-password", is_flag=True, help="Allow certificate login only.")
async def add(
    session: Session, name: str, new_user_password: str | None, no_password: bool
) -> None:
    """Add a user."""
    name, colon, suffix = name.partition(":")
    password = suffix if colon else new_user_password
    if no_password:
        password = None
    elif password is None:
        password = _ask_new_password(name, "--new-user-password")
    await session.client.auth.add_user(name, password)
    session.print({"user": name}, f"User {name} created")


@command(user, "delete")
@click.argument("name")
async def delete(session: Session, name: str) -> None:
    """Delete a user."""
    await session.client.auth.delete_user(name)
    session.print({"user": name}, f"User {name} deleted")


@command(user, "get")
@click.argument("name")
async def get(session: Session, name: str) -> None:
    """Show a user's roles."""
    roles = await session.client.auth.user_roles(name)
    document = {"user": name, "roles": list(roles)}
    session.print(document, f"User: {name}", " ".join(["Roles:", *map(display, roles)]))


@command(user, "list")
async def list_users(session: Session) -> None:
    """List all users."""
    names = await session.client.auth.users()
    session.print(names, *map(display, names))


@command(user, "passwd")
@click.argument("name")
@click.option("--new-password", default=None, help="New password (default: prompt).")
async def passwd(session: Session, name: str, new_password: str | None) -> None:
    """Change a user's password."""
    if new_password is None:
        new_password = _ask_new_password(name, "--new-password")
    await session.client.auth.change_password(name, new_password)
    session.print({"user": name}, "Password updated")


@command(user, "grant-role")
@click.argument("name")
@click.argument("role_name", metavar="ROLE")
async def grant_role(session: Session, name: str, role_name: str) -> None:
    """Grant a role to a user."""
    await session.client.auth.grant_role(name, role_name)
    document = {"user": name, "role": role_name}
    session.print(document, f"Role {role_name} is granted to user {name}")


@command(user, "revoke-role")
@click.argument("name")
@click.argument("role_name", metavar="ROLE")
async def revoke_role(session: Session, name: str, role_name: str) -> None:
    """Revoke a role from a user."""
    await session.client.auth.revoke_role(name, role_name)
    document = {"user": name, "role": role_name}
    session.print(document, f"Role {role_name} is revoked from user {name}")


@click.group()
def role() -> None:
    """Manage roles and their permissions."""


@command(role, "add")
@click.argument("name")
async def add_role(session: Session, name: str) -> None:
    """Add a role."""
    await session.client.auth.add_role(name)
    session.print({"role": name}, f"Role {name} created")


@command(role, "delete")
@click.argument("name")
async def delete_role(session: Session, name: str) -> None:
    """Delete a role."""
    await session.client.auth.delete_role(name)
    session.print({"role": name}, f"Role {name} deleted")


@command(role, "list")
async def list_roles(session: Session) -> None:
    """List all roles."""
    names = await session.client.auth.roles()
    session.print(names, *map(display, names))


@command(role, "get")
@click.argument("name")
async def get_role(session: Session, name: str) -> None:
    """Show a role's permissions."""
    permissions = await session.client.auth.role_permissions(name)
    document = [
        {"kind": p.kind, **bytes_fields("key", p.key), **bytes_fields("end", p.end)}
        for p in permissions
    ]
    open_ended = {b"\x00": "(to the last key)"}
    rows = [
        (p.kind, display(p.key), open_ended.get(p.end) or display(p.end) or "-")
        for p in permissions
    ]
    table = output.table(("KIND", "KEY", "RANGE END"), rows)
    session.print(
        {"role": name, "permissions": document},
        *table,
        simple=simple.role(name, permissions),
    )


@command(role, "grant-permission")
@click.argument("name", metavar="ROLE")
@click.argument("kind", type=click.Choice(["read", "write", "readwrite"]))
@key_arguments
async def grant_permission(session: Session, name: str, kind: str, span: Span) -> None:
    """Grant a role read or write access to a key, a range or a prefix."""
    await session.client.auth.grant_permission(name, kind, **span)
    session.print({"role": name}, f"Role {name} updated")


@command(role, "revoke-permission")
@click.argument("name", metavar="ROLE")
@key_arguments
async def revoke_permission(session: Session, name: str, span: Span) -> None:
    """Revoke a permission. KEY and RANGE_END must match the original grant."""
    await session.client.auth.revoke_permission(name, **span)
    key, end = make_span(*map(span.get, ("key", "prefix", "start", "end")))
    revoked = f"{'range' if end else 'key'} {simple.key_range(key, end)}"
    session.print(
        {"role": name},
        f"Permission revoked from role {name}",
        simple=[f"Permission of {revoked} is revoked from role {name}"],
    )
