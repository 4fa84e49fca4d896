"""A fake manager that delivers the secrets in a `Catalogue`, and issues service certificates."""

from datetime import timedelta
from typing import Final

from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.cluster.dispatcher.assignments import versions_of
from strongroom.cluster.pki.ca import issue_leaf, trust_anchor
from strongroom.cluster.pki.csr import check_csr
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.fakes.tls_peer import TlsPeer
from tests.search.node_model.catalogue import NODE_LEASE_S, Catalogue

_LIFE: Final = timedelta(hours=12)


class Manager(TlsPeer):
    def __init__(self, catalogue: Catalogue) -> None:
        super().__init__()
        self.lease_s = NODE_LEASE_S
        self.leaves: dict[str, bytes] = {}
        """The newest certificate of each service as PEM, by service name."""
        self._catalogue = catalogue

    def follow_catalogue(self) -> None:
        services = [self._catalogue.build_assignment(name) for name in self._catalogue.services]
        if services != list(self.services.values()):
            self.assign(*services)

    def receive(self, connection: int, message: wire.FromAgent) -> list[wire.FromManager]:
        if isinstance(message, wire.Ack):
            self._sent[connection].versions.update(*(result.mounted for result in message.services))
        if not isinstance(message, wire.ServiceSigningRequest):
            return super().receive(connection, message)
        if (service := self.services.get(message.service_id)) is None:
            return [wire.ServiceCertificateRefused(message.service_id, "permission_denied")]
        signer, entropy = self.authority.workload, self.authority.entropy
        identity = SpiffeId(self.authority.trust_domain, Kind.SERVICE, service.name)
        leaf = issue_leaf(signer, check_csr(message.csr), identity, _LIFE, self.issues_at, entropy)
        self.leaves[service.name] = leaf.public_bytes(Encoding.PEM)
        chain = leaf.public_bytes(Encoding.DER), signer.certificate.public_bytes(Encoding.DER)
        anchors = (trust_anchor(signer, entropy).public_bytes(Encoding.DER),)
        return [wire.ServiceCertificate(service.service_id, chain, anchors, _LIFE.total_seconds())]

    def _values(self, connection: int, services: tuple[wire.ServiceAssignment, ...]) -> wire.Values:
        """Return a message with the encrypted secret values that `services` need.

        As with a real manager, a value is resent until the agent reports it as mounted.
        """
        sent = self._sent[connection]
        needed = versions_of(services)
        values = [
            (key, SecretBytes(self._catalogue.get_value(key.secret_id, key.version).encode()))
            for key in sorted(needed - sent.versions, key=str)
        ]
        sent.versions &= versions_of(self.services.values())
        return sent.recipient.seal(values, self.authority.entropy)
