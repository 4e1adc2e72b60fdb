"""The transport under test, with URLs, certificates and flags for it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from revstore.interfaces.channel import Channel, ChannelTls
from revstore.interfaces.plugin_tools import install_hint
from revstore.interfaces.transport import ClientServer, ServeOptions, Transport
from revstore_conformance.failures import NotRun
from revstore_conformance.harness import (
    MemberSetup,
    PluginUnderTest,
)
from revstore_conformance.recorder import recordable
from revstore_conformance.transport import channel, server
from revstore_conformance.transport.schemes import network_scheme

if TYPE_CHECKING:
    from revstore_conformance.transport.certificates import Certificates


class TransportHarness(PluginUnderTest):
    hang_clause = "T-11"
    call_timeout_s_min = server.TIMEOUT_S + 5
    """Lets a check's own wait expire first, because it can say what it waited for."""
    members_use_tls = False
    _certificates: Certificates | None = None

    def member_setup(self) -> MemberSetup:
        """Use the transport in every role that it declares, with its own scheme."""
        capabilities, name = self.capabilities, self.subject.name
        has_channels = bool(capabilities.clients and capabilities.channel_schemes)
        self.require(
            capabilities.peers or has_channels, "peers=False, channel_schemes=()"
        )
        url = self.tls_url() if self.members_use_tls else self.url()
        scheme = url.partition(":")[0]
        setup = MemberSetup([])
        if capabilities.peers:
            flags = [f"--peer-transport={name}", *self._tls_flags("peer-")]
            setup = MemberSetup(flags, members=3, peer_scheme=scheme)
        if has_channels:
            flags = [*setup.flags, f"--transport={name}", *self._tls_flags("")]
            setup = replace(setup, flags=flags, scheme=scheme, uses_own_channel=True)
        if has_channels and self.members_use_tls:
            certificates = self.certificates()
            tls = ChannelTls(certificates.ca.cert_file, *certificates.issue().files)
            setup = replace(setup, channel_tls=tls)
        return setup

    def _tls_flags(self, prefix: str) -> list[str]:
        if not self.members_use_tls:
            return []
        pair = self.certificates().issue()
        return [
            f"--{prefix}cert-file={pair.cert_file}",
            f"--{prefix}key-file={pair.key_file}",
            f"--{prefix}trusted-ca-file={self.certificates().ca.cert_file}",
            f"--{prefix}client-cert-auth",
        ]

    def transport(self) -> Any:
        return self.instantiate()

    def url(self) -> str:
        if not (scheme := network_scheme(self.capabilities, tls=False)):
            raise NotRun("this check needs a scheme with a port and without TLS")
        return f"{scheme}://127.0.0.1:0"

    def tls_url(self) -> str:
        self.require(self.capabilities.tls, "tls=False")
        if not (scheme := network_scheme(self.capabilities, tls=True)):
            raise NotRun("this check needs a scheme with a port and with TLS")
        return f"{scheme}://127.0.0.1:0"

    def certificates(self) -> Certificates:
        self.require(self.capabilities.tls, "tls=False")
        try:
            from revstore_conformance.transport.certificates import Certificates
        except ModuleNotFoundError as error:
            reason = f"certificates need cryptography; run: {install_hint('tls')}"
            raise NotRun(reason) from error
        if self._certificates is None:
            self._certificates = Certificates(self.new_directory(), self.subject.quick)
        return self._certificates

    def serve_options(self) -> ServeOptions:
        return ServeOptions(urls=[self.url()])

    async def connect(self, server: ClientServer) -> Channel:
        transport: Transport = self.instantiate()
        return recordable(
            transport.open_channel(server.addresses()[0], channel.OPTIONS)
        )
