"""Builds join requests, admission handlers and certificate renewers for tests of managers."""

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
from tests.servers.manager.initialised_cluster import InitialisedCluster


def build_admission(cluster: InitialisedCluster) -> ManagerAdmission:
    """Return the component that handles a new manager's request to join `cluster`.

    The component normally needs etcd. Its `admit` method does not change etcd's membership, so
    tests can call that method on SQLite.
    """
    engine = cast("EtcdEngine", cluster.started.engine)
    return ManagerAdmission(
        cluster.store,
        cluster.cases.managers,
        engine,
        cluster.founding.contents,
        cluster.started.load_cluster_version,
    )


async def build_join_request(
    cluster: InitialisedCluster, hpke_key: bytes, unlock_key: UnlockKey | None = None
) -> ManagerJoinRequest:
    context = RequestContext(build_admin(cluster), cluster.entropy.id(), "digest")
    made: Any = await cluster.cases.tokens.create(
        context, TokenDraft(role="manager", ttl_s=300, uses=1, name="")
    )
    return ManagerJoinRequest(
        token=made.body["token"],
        csr=make_csr(new_key()),
        hpke_key=hpke_key,
        unlock_verifier=unlock_verifier(unlock_key or cluster.unlock_key),
        name="m2",
        api_address="127.0.0.2:7443",
        join_address="127.0.0.2:7444",
        peer_address="127.0.0.2:7445",
    )


def build_admin(cluster: InitialisedCluster) -> Principal:
    """Return the principal of ada, the cluster's first admin."""
    identity = SpiffeId(cluster.founding.contents.trust_domain, Kind.OPERATOR, "ada")
    return Principal(identity, str(identity), Role.ADMIN)


def build_certificate(cluster: InitialisedCluster) -> ManagerCertificate:
    return ManagerCertificate(
        cluster.config,
        SealFile(
            cluster.config.seal_file,
            cluster.founding.contents,
            cluster.seal_key,
            cluster.entropy,
        ),
        cluster.store,
        cluster.cases.managers,
        cluster.cases.own,
        cluster.clock,
        cluster.entropy,
    )
