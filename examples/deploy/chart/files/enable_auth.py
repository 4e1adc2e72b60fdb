"""Creates the user root and enables authentication; safe to repeat after a failure."""

import os
import sys

import revstore
from revstore.client import ChannelTls
from revstore.errors import AUTH_FAILED, NO_PASSWORD_USER, ApiError

endpoint, directory = sys.argv[1:]
password = os.environ["ROOT_PASSWORD"]
tls = ChannelTls(f"{directory}/ca.crt", f"{directory}/tls.crt", f"{directory}/tls.key")
try:
    with revstore.connect(
        endpoint, user="root", password=password, tls=tls, connect_timeout_s=240
    ) as client:
        if not client.auth.status().enabled:
            if "root" in client.auth.users():
                client.auth.change_password("root", password)
            else:
                client.auth.add_user("root", password)
            client.auth.grant_role("root", "root")
            client.auth.enable()
    print("Authentication is enabled, and the Secret has root's password.")
except ApiError as error:
    # A login is refused only while authentication is enabled, which is this job's goal.
    if error not in (AUTH_FAILED, NO_PASSWORD_USER):
        raise
    print(
        "Authentication is enabled, but the Secret does not have root's password. "
        "To change the password, run 'etcdctl user passwd root' with the old one."
    )
