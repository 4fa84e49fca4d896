"""Tests how a new manager joins the cluster."""

import base64
from datetime import timedelta

import pytest
from cryptography import x509

from strongroom.cluster.control.operations.managers import ManagerAddresses, ManagerRemoval
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.pki import csr
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol.errors import (
    AlreadyExists,
    InvalidRequest,
    NotFound,
    PermissionDenied,
    TokenRefused,
)
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.store.records.cluster import ManagerState
from strongroom.cluster.store.records.members import TokenRole
from tests.unit.control.lab import MANAGER, TRUST_DOMAIN, ControlLab

ADDRESSES = ManagerAddresses("127.0.0.2:7443", "m2.example:7444", "127.0.0.2:2380")


class JoiningManager:
    """A simulated new manager that asks to join the cluster. On a join, the cluster encrypts its
    keys with the newcomer's public key. `sealed_for` lists the public keys used, so tests can see
    whether the cluster's keys were handed out.
    """

    def __init__(self, lab: ControlLab, token: JoinToken) -> None:
        self.lab = lab
        self.token = token
        self.request = csr.make_csr(csr.new_key())
        self.sealed_for: list[bytes] = []

    async def join(self, name: str = "second") -> dict[str, object]:
        def seal(public_key: bytes) -> bytes:
            self.sealed_for.append(public_key)
            return b"sealed to " + public_key

        return dict(
            await self.lab.managers.join(
                self.token, self.request, b"hpke key", name, ADDRESSES, seal, "127.0.0.2"
            )
        )

    def principal(self, reply: dict[str, object]) -> Principal:
        chain = reply["certificate_chain"]
        assert isinstance(chain, list)
        leaf = x509.load_der_x509_certificate(base64.b64decode(chain[0]))
        serial = format(leaf.serial_number, "x")
        return self.lab.principal(Kind.MANAGER, str(reply["manager_id"]), serial)


@pytest.fixture
async def joiner(lab: ControlLab) -> JoiningManager:
    return JoiningManager(lab, await lab.create_token(TokenRole.MANAGER))


async def test_joined_manager_is_pending_until_it_caught_up(
    lab: ControlLab, joiner: JoiningManager
) -> None:
    reply = await joiner.join()
    assert base64.b64decode(str(reply["sealed"])) == b"sealed to hpke key"
    manager_id = ManagerId(str(reply["manager_id"]))
    pending = joiner.principal(reply)
    assert pending.role is Role.JOINING_MANAGER
    with pytest.raises(PermissionDenied):
        await lab.managers.activate(pending, ManagerId("m1"))
    await lab.managers.activate(pending, manager_id)
    assert joiner.principal(reply).role is Role.MANAGER
    assert {stored.record.state.value for stored in lab.view.managers.values()} == {"active"}


@pytest.mark.threat("T-23")
async def test_pending_manager_that_repeats_its_join_gets_the_same_reply(
    lab: ControlLab, joiner: JoiningManager
) -> None:
    first = await joiner.join()
    assert await joiner.join() == first
    assert joiner.sealed_for == [b"hpke key"]


@pytest.mark.threat("T-23")
async def test_manager_cannot_fetch_the_cluster_keys_again_once_it_is_active(
    lab: ControlLab, joiner: JoiningManager
):
    reply = await joiner.join()
    await lab.managers.activate(joiner.principal(reply), ManagerId(str(reply["manager_id"])))
    with pytest.raises(TokenRefused):
        await joiner.join()
    assert len(joiner.sealed_for) == 1


@pytest.mark.threat("T-23")
async def test_manager_with_a_wrong_token_gets_no_cluster_keys(lab: ControlLab):
    for token in (
        await lab.create_token(),
        await lab.create_token(TokenRole.MANAGER, name="other"),
    ):
        joiner = JoiningManager(lab, token)
        with pytest.raises(TokenRefused):
            await joiner.join()
        assert joiner.sealed_for == []


async def test_pending_manager_is_deleted_after_an_hour(lab: ControlLab, joiner: JoiningManager):
    await joiner.join()
    lab.clock.advance(timedelta(hours=1, seconds=1))
    await lab.run_rounds(lab.duty(), rounds=1)
    states = [stored.record.state for stored in lab.view.managers.values()]
    assert states == [ManagerState.ACTIVE]
    await JoiningManager(lab, await lab.create_token(TokenRole.MANAGER)).join()


async def test_manager_certificate_contains_its_host_name_and_ip_address(
    lab: ControlLab, joiner: JoiningManager
) -> None:
    reply = await joiner.join()
    manager_id = ManagerId(str(reply["manager_id"]))
    await lab.managers.activate(joiner.principal(reply), manager_id)
    issued = await lab.managers.renew(
        joiner.principal(reply), manager_id, csr.make_csr(csr.new_key())
    )
    leaf = x509.load_der_x509_certificate(issued.chain[0])
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["m2.example"]
    assert [str(ip) for ip in names.get_values_for_type(x509.IPAddress)] == ["127.0.0.2"]


async def test_manager_cannot_join_at_an_address_until_the_manager_that_has_it_is_removed(
    lab: ControlLab, joiner: JoiningManager
) -> None:
    """Two etcd members cannot share an address, and a manager stays an etcd member until its
    removal is complete. The refusal does not use up the new manager's join token, so it can try
    again afterwards.
    """
    reply = await joiner.join()
    manager_id = ManagerId(str(reply["manager_id"]))
    await lab.managers.activate(joiner.principal(reply), manager_id)
    newcomer = JoiningManager(lab, await lab.create_token(TokenRole.MANAGER))
    with pytest.raises(AlreadyExists, match="strongroom manager rm second"):
        await newcomer.join("third")
    removal = ManagerRemoval(lab.requests)
    await removal.begin(lab.context(), "second", frozenset({ManagerId(MANAGER)}))
    with pytest.raises(AlreadyExists):
        await newcomer.join("third")
    identity = SpiffeId(TRUST_DOMAIN, Kind.MANAGER, MANAGER)
    await removal.finish(Principal(identity, str(identity), Role.MANAGER), manager_id)
    assert (await newcomer.join("second"))["manager_id"] != manager_id


@pytest.mark.threat("T-44")
async def test_manager_being_removed_cannot_renew_its_certificate(
    lab: ControlLab, joiner: JoiningManager
) -> None:
    reply = await joiner.join()
    manager_id = ManagerId(str(reply["manager_id"]))
    await lab.managers.activate(joiner.principal(reply), manager_id)
    itself = joiner.principal(reply)
    removal = ManagerRemoval(lab.requests)
    await removal.begin(lab.context(), "second", frozenset({ManagerId(MANAGER)}))
    with pytest.raises(NotFound):
        await lab.managers.renew(itself, manager_id, csr.make_csr(csr.new_key()))


@pytest.mark.parametrize("address", ["", "host", "host:", "host:0", "host:70000", ":7443"])
def test_manager_address_without_valid_host_and_port_is_refused(address: str) -> None:
    with pytest.raises(InvalidRequest):
        ManagerAddresses(address, "h:1").check()
