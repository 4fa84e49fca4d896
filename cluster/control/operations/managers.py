"""Adds managers to the cluster, renews their certificates, and removes them.

A manager joins with a single-use token, and is pending until its etcd member has caught up. It
receives the cluster's keys, encrypted to its public key. While it is pending, it can retry the join
for up to an hour.

Removing a manager takes three steps:

- `begin` records the decision. From then on, the manager's certificate is refused, and agents no
  longer get its address.
- `cluster.manager.membership.admission` removes the etcd member. Any manager may retry this step.
- `finish` marks the manager as removed, and frees its name.

Source: ADR 0007.
"""

import base64
from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from datetime import datetime
from typing import Final

import msgspec

from strongroom.cluster.control import issuing
from strongroom.cluster.control.callers import anonymous
from strongroom.cluster.control.operations.contents import check_name_free
from strongroom.cluster.control.operations.enrolment import pending_join, same_join
from strongroom.cluster.control.operations.tokens import find_token
from strongroom.cluster.control.policy import Action, Principal, Resource
from strongroom.cluster.control.requests import (
    Decision,
    InternalDecision,
    RequestContext,
    Requests,
    Result,
)
from strongroom.cluster.control.rules.identity import join_tokens, token_creators
from strongroom.cluster.control.rules.identity.root_key import expose_root_key
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api import managers as api
from strongroom.cluster.protocol.api.enrolment import ManagerEnrolment
from strongroom.cluster.protocol.ids import ManagerId, TokenId, check_name
from strongroom.cluster.store.records import cluster
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import JoinTokenRecord, NameRecord, TokenRole, name_id
from strongroom.cluster.store.steps import Create, Remove, Replace, Require, Step
from strongroom.cluster.store.view import Stored, View

MAX_SHOWN_NAME: Final = 64


class ManagerRemoval:
    """Removes managers."""

    def __init__(self, requests: Requests) -> None:
        self._requests = requests

    def check(self, principal: Principal, name: str) -> None:
        """Raise PermissionDenied unless the caller is allowed to remove managers."""
        self._requests.check(principal, Action.MANAGER_REMOVE, _resource(name))

    async def begin(
        self, context: RequestContext, name: str, alive: AbstractSet[ManagerId]
    ) -> Result[api.RemovedManager]:
        """Mark a manager, given by name or id, as being removed. This is idempotent.

        `alive` holds the ids of the running managers. Raises Conflict unless a majority of the
        remaining managers is running. Raises NotFound for an unknown manager.
        """

        def decide(view: View) -> Decision[api.RemovedManager]:
            stored = find_manager(view, name)
            staying = [r for r in issuing.active_managers(view) if r.id != stored.record.id]
            if stored.record.state is cluster.ManagerState.REMOVING:
                return Decision((), _removal_response(stored.record, staying))
            check_remaining(stored.record, staying, alive)
            leaving = msgspec.structs.replace(
                stored.record, state=cluster.ManagerState.REMOVING, serials=(), pending=None
            )
            # Of two concurrent removals, each would otherwise count the other's manager as staying.
            counted_on = [Require(_get_leaving(view, record.id)) for record in staying]
            steps: list[Step] = [Replace(stored, leaving), *counted_on, *expose_root_key(view)]
            return Decision(steps, _removal_response(leaving, staying))

        return await self._requests.run_once(
            context, Action.MANAGER_REMOVE, _resource(name), decide
        )

    async def finish(self, principal: Principal, manager_id: ManagerId) -> None:
        """Mark a manager as removed and free its name, after its etcd member has been removed.

        This is idempotent.
        """

        def decide(view: View) -> InternalDecision:
            stored = view.managers.get(manager_id)
            if stored is None or stored.record.state is not cluster.ManagerState.REMOVING:
                return Decision((), {})
            removed = msgspec.structs.replace(stored.record, state=cluster.ManagerState.REMOVED)
            steps: list[Step] = [Replace(stored, removed)]
            name_entry = view.names.get(name_id(Kind.MANAGER, removed.name))
            if name_entry is not None and name_entry.record.owner == removed.id:
                steps.append(Remove(name_entry))
            return Decision(steps, {})

        resource = Resource(Kind.MANAGER.value, manager_id)
        await self._requests.admit(principal, Action.MANAGER_GONE, resource, decide)


def check_remaining(
    leaving: cluster.ManagerRecord,
    staying: list[cluster.ManagerRecord],
    alive: AbstractSet[ManagerId],
) -> None:
    """Raise Conflict if the cluster would have no majority after `leaving` is removed.

    `staying` holds the other managers, and more than half of them must be running. `alive` holds
    the ids of the running managers. The last manager cannot be removed.
    """
    if not staying:
        raise errors.Conflict("this is the last manager; it cannot be removed")
    down = sorted(record.name for record in staying if record.id not in alive)
    up, needed = len(staying) - len(down), len(staying) // 2 + 1
    if up < needed:
        raise errors.Conflict(
            f"without {leaving.name} there would be {up} of {len(staying)} managers, and a "
            f"majority takes {needed}; start and unlock {', '.join(down)} first, or remove what "
            "will not come back"
        )


def leaving_managers(view: View) -> list[cluster.ManagerRecord]:
    """Return the managers whose removal from etcd is still pending, sorted by id."""
    records = (stored.record for stored in view.managers.values())
    return sorted(
        (r for r in records if r.state is cluster.ManagerState.REMOVING), key=lambda r: r.id
    )


def find_manager(view: View, name: str) -> Stored[cluster.ManagerRecord]:
    """Return the manager with this name or id, unless it is removed. Raises NotFound."""
    for stored in view.managers.values():
        named = name in {stored.record.name, stored.record.id}
        if named and stored.record.state is not cluster.ManagerState.REMOVED:
            return stored
    raise errors.NotFound("there is no such manager; see `strongroom manager ls`")


def _get_leaving(view: View, manager_id: str) -> Stored[cluster.ManagerRecord]:
    stored = view.managers.get(manager_id)
    if stored is None:
        raise errors.NotFound
    return stored


def _resource(name: str) -> Resource:
    return Resource(Kind.MANAGER.value, name[:MAX_SHOWN_NAME])


def _removal_response(
    record: cluster.ManagerRecord, staying: list[cluster.ManagerRecord]
) -> api.RemovedManager:
    return {
        "id": record.id,
        "name": record.name,
        "state": record.state.value,
        "managers_left": len(staying),
    }


MAX_PORT: Final = 65535
_LEFT: Final = frozenset({cluster.ManagerState.REMOVING, cluster.ManagerState.REMOVED})

SealForJoiner = Callable[[bytes], bytes]
"""A function that returns the cluster's keys, encrypted to a joining manager's HPKE public key."""


@dataclass(frozen=True, slots=True)
class ManagerAddresses:
    """The addresses on which a manager listens, each as host:port.

    `peer` is the address for etcd's replication, and is empty if the storage engine is SQLite.
    """

    api: str
    join: str
    peer: str = ""

    @classmethod
    def of(cls, record: cluster.ManagerRecord) -> ManagerAddresses:
        """Return the addresses on a manager's record."""
        return cls(record.api_address, record.join_address, record.peer_address)

    def check(self) -> None:
        """Raise InvalidRequest unless each address is host:port. Only `peer` may be empty."""
        for address in filter(None, (self.api, self.join, self.peer)):
            _host(address)
        if not (self.api and self.join):
            raise errors.InvalidRequest("a manager needs an address for agents and one for joining")

    def hosts(self) -> tuple[str, ...]:
        """Return the host names and IP addresses to put in the manager's certificate."""
        return tuple(dict.fromkeys((_host(self.api), _host(self.join))))


class Managers:
    """Adds managers to the cluster, activates them, and renews their certificates."""

    def __init__(self, requests: Requests, entropy: Entropy, issuer: issuing.Issuer) -> None:
        self._requests = requests
        self._entropy = entropy
        self._issuer = issuer

    async def join(
        self,
        token: JoinToken,
        csr: bytes,
        hpke_public_key: bytes,
        name: str,
        addresses: ManagerAddresses,
        seal: SealForJoiner,
        peer_ip: str,
    ) -> ManagerEnrolment:
        """Register a joining manager as pending, and return the response to its join request.

        The response's `sealed` field holds the cluster's keys, encrypted by `seal`. Raises
        TokenRefused for any invalid token, and AlreadyExists if the name or the etcd address is
        taken.
        """
        request = issuing.Request.of(csr)
        check_name(name)
        addresses.check()

        def decide(view: View) -> Decision[ManagerEnrolment]:
            admitted = find_token(view, token, TokenRole.MANAGER)
            now = self._requests.clock.now()
            if before := _find_first_join(view, token.token_id, request, now):
                return self._repeat_join(view, request, *before)
            spent = join_tokens.spend(admitted.record, now.timestamp(), name, peer_ip)
            check_name_free(view, Kind.MANAGER, name)
            _check_address_free(view, addresses.peer)
            sealed = seal(hpke_public_key)
            return self._decide_new_manager(
                view, request, name, addresses, sealed, (admitted, spent)
            )

        resource = Resource(Kind.MANAGER.value, name)
        try:
            return await self._requests.admit(
                anonymous(peer_ip), Action.MANAGER_JOIN, resource, decide, token_id=token.token_id
            )
        except errors.TokenRefused:
            raise errors.TokenRefused(
                "the join token is not accepted; create a new one with "
                "`strongroom token create --role manager`"
            ) from None

    async def activate(self, principal: Principal, manager_id: ManagerId) -> Mapping[str, object]:
        """Mark a joining manager as active, after its copy of the store has caught up.

        The join response that was stored for retries is deleted.
        """

        def decide(view: View) -> InternalDecision:
            stored = _get(view, manager_id)
            if stored.record.state is cluster.ManagerState.ACTIVE:
                return Decision((), {"manager_id": manager_id})
            active = msgspec.structs.replace(
                stored.record, state=cluster.ManagerState.ACTIVE, pending=None
            )
            return Decision([Replace(stored, active)], {"manager_id": manager_id})

        resource = Resource(Kind.MANAGER.value, manager_id, owner=manager_id)
        return await self._requests.admit(principal, Action.MANAGER_ACTIVATE, resource, decide)

    async def renew(
        self,
        principal: Principal,
        manager_id: ManagerId,
        csr: bytes,
        moved_to: ManagerAddresses | None = None,
    ) -> issuing.Issued:
        """Issue a new certificate to a manager, valid for the addresses in its record.

        If `moved_to` is given, these addresses first replace the recorded addresses.
        """
        request = issuing.Request.of(csr)
        if moved_to is not None:
            moved_to.check()
        issued: issuing.Issued | None = None

        def decide(view: View) -> InternalDecision:
            nonlocal issued
            stored = _get(view, manager_id)
            record = stored.record
            addresses = moved_to or ManagerAddresses.of(record)
            issued = self._issuer.manager(view, manager_id, request, addresses.hosts())
            renewed = msgspec.structs.replace(
                record,
                api_address=addresses.api,
                join_address=addresses.join,
                peer_address=addresses.peer,
                serials=issuing.newest_two(record.serials, issued.serial),
                renewed_in=issued.renewed_in,
            )
            return Decision([Replace(stored, renewed), Require(issued.signer)], {})

        resource = Resource(Kind.MANAGER.value, manager_id, owner=manager_id)
        await self._requests.admit(principal, Action.MANAGER_RENEW, resource, decide)
        if issued is None:
            raise errors.InvalidRequest("the certificate was not issued; try again")
        return issued

    async def note_unlocking(
        self, principal: Principal, manager_id: ManagerId, unlocked_by: str
    ) -> None:
        """Record how a manager gets its unlock key when it starts.

        `unlocked_by` is a source such as "tpm", or is empty if an operator enters the key.
        """

        def decide(view: View) -> InternalDecision:
            stored = _get(view, manager_id)
            noted = msgspec.structs.replace(stored.record, unlocked_by=unlocked_by)
            return Decision([Replace(stored, noted)], {})

        resource = Resource(Kind.MANAGER.value, manager_id, owner=manager_id)
        await self._requests.admit(principal, Action.MANAGER_RENEW, resource, decide)

    def _decide_new_manager(
        self,
        view: View,
        request: issuing.Request,
        name: str,
        addresses: ManagerAddresses,
        sealed: bytes,
        token: tuple[Stored[JoinTokenRecord], JoinTokenRecord],
    ) -> Decision[ManagerEnrolment]:
        manager_id = ManagerId(self._entropy.id())
        now = self._requests.clock.now()
        issued = self._issuer.manager(view, manager_id, request, addresses.hosts())
        reply: ManagerEnrolment = {
            "manager_id": manager_id,
            "sealed": base64.b64encode(sealed).decode(),
            "peers": [manager.peer_address for manager in issuing.active_managers(view)],
            **issuing.enrolment_reply(view, issued.chain),
        }
        record = cluster.ManagerRecord(
            id=manager_id,
            name=name,
            state=cluster.ManagerState.PENDING,
            api_address=addresses.api,
            join_address=addresses.join,
            peer_address=addresses.peer,
            joined_at=now.timestamp(),
            serials=(issued.serial,),
            renewed_in=issued.renewed_in,
            pending=pending_join(token[1], request, reply, now),
            created_by=token[1].created_by,
        )
        steps: list[Step] = [
            Create(record),
            Create(NameRecord(id=name_id(Kind.MANAGER, name), owner=manager_id)),
            Replace(*token),
            *token_creators.require_creator(view, token[1]),
            Require(issued.signer),
            # The sealed root key: a rotation that began meanwhile would not know of this manager.
            Require(view.cluster[cluster.CLUSTER_ID]),
        ]
        return Decision(steps, reply)

    def _repeat_join(
        self,
        view: View,
        request: issuing.Request,
        stored: Stored[cluster.ManagerRecord],
        pending: cluster.PendingJoin,
    ) -> Decision[ManagerEnrolment]:
        """Respond to a retried join request with the reply stored for the first attempt.

        The certificate in the reply is reissued if the control authority has changed meanwhile.
        This can happen because a CA rotation does not wait for a joining manager.
        """
        record = stored.record
        reply: ManagerEnrolment = msgspec.json.decode(pending.reply)
        if (
            reply["bundle"]["control"]
            == issuing.bundle_response(issuing.trust_bundle(view))["control"]
        ):
            return Decision((), reply)
        issued = self._issuer.manager(view, record.id, request, ManagerAddresses.of(record).hosts())
        reply = {**reply, **issuing.enrolment_reply(view, issued.chain)}
        renewed = msgspec.structs.replace(
            record,
            serials=issuing.newest_two(record.serials, issued.serial),
            renewed_in=issued.renewed_in,
            pending=msgspec.structs.replace(pending, reply=msgspec.json.encode(reply)),
        )
        return Decision([Replace(stored, renewed), Require(issued.signer)], reply)


def _find_first_join(
    view: View, token_id: TokenId, request: issuing.Request, now: datetime
) -> tuple[Stored[cluster.ManagerRecord], cluster.PendingJoin] | None:
    """If `request` retries a join, return the manager's record and the stored first attempt.

    Returns None for a new join. Raises TokenRefused if the manager is no longer pending.
    """
    for stored in view.managers.values():
        pending = stored.record.pending
        if pending is not None and same_join(pending, token_id, request, now):
            if stored.record.state is not cluster.ManagerState.PENDING:
                raise errors.TokenRefused
            return stored, pending
    return None


def _get(view: View, manager_id: str) -> Stored[cluster.ManagerRecord]:
    stored = view.managers.get(manager_id)
    if stored is None or stored.record.state in _LEFT:
        raise errors.NotFound("there is no such manager; see `strongroom manager ls`")
    return stored


def _check_address_free(view: View, peer_address: str) -> None:
    """Raise AlreadyExists if another manager's etcd member is registered at `peer_address`."""
    for stored in view.managers.values():
        record = stored.record
        taken = record.state in {cluster.ManagerState.ACTIVE, cluster.ManagerState.REMOVING}
        if taken and peer_address and record.peer_address == peer_address:
            raise errors.AlreadyExists(
                f"manager {record.name} is on record at {peer_address}; if it is lost, run "
                f"`strongroom manager rm {record.name}` first"
            )


def _host(address: str) -> str:
    """Return the host part of a host:port address, without the brackets of an IPv6 address."""
    host, colon, port = address.rpartition(":")
    if not (host and colon and port.isascii() and port.isdigit() and 0 < int(port) <= MAX_PORT):
        raise errors.InvalidRequest(f"an address is written host:port, not {address[:64]!r}")
    return host.removeprefix("[").removesuffix("]")
