"""Creates the user root and enables authentication; safe to repeat after a failure."""

import os
import sys

import revstore
from revstore.client import ChannelTls

endpoint, directory = sys.argv[1:]
password = os.environ["ROOT_PASSWORD"]
tls = ChannelTls(f"{directory}/ca.crt", f"{directory}/tls.crt", f"{directory}/tls.key")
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
