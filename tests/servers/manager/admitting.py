"""A manager that asks to be admitted, and the certificates of those that are."""

from typing import Any, cast

from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.engine.etcd import EtcdEngine
from strongroom.cluster.manager.keys.certificate import ManagerCertificate
from strongroom.cluster.manager.keys.unlocking import SealFile
from strongroom.cluster.manager.membership.admission import ManagerAdmission
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.api.enrolment import ManagerJoinRequest
from strongroom.cluster.protocol.api.tokens import TokenDraft
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.seal.unlock import UnlockKey, unlock_verifier
from tests.servers.manager.founded import Founded


def admission(founded: Founded) -> ManagerAdmission:
    """Return the admission. The engine is SQLite: `admit` does not use the engine's members."""
    engine = cast("EtcdEngine", founded.started.engine)
    return ManagerAdmission(
        founded.store,
        founded.cases.managers,
        engine,
        founded.founding.contents,
        founded.started.load_cluster_version,
    )


async def request_of(
    founded: Founded, hpke_key: bytes, unlock_key: UnlockKey | None = None
) -> ManagerJoinRequest:
    context = RequestContext(admin_of(founded), founded.entropy.id(), "digest")
    made: Any = await founded.cases.tokens.create(
        context, TokenDraft(role="manager", ttl_s=300, uses=1, name="")
    )
    return ManagerJoinRequest(
        token=made.body["token"],
        csr=make_csr(new_key()),
        hpke_key=hpke_key,
        unlock_verifier=unlock_verifier(unlock_key or founded.unlock_key),
        name="m2",
        api_address="127.0.0.2:7443",
        join_address="127.0.0.2:7444",
        peer_address="127.0.0.2:7445",
    )


def admin_of(founded: Founded) -> Principal:
    """Return the first operator."""
    identity = SpiffeId(founded.founding.contents.trust_domain, Kind.OPERATOR, "ada")
    return Principal(identity, str(identity), Role.ADMIN)


def certificate_of(founded: Founded) -> ManagerCertificate:
    return ManagerCertificate(
        founded.config,
        SealFile(
            founded.config.seal_file,
            founded.founding.contents,
            founded.seal_key,
            founded.entropy,
        ),
        founded.store,
        founded.cases.managers,
        founded.cases.own,
        founded.clock,
        founded.entropy,
    )
