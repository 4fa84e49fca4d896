"""`strongroom operator login`: gets a short-lived certificate through single sign-on.

The private key is generated on this machine and never leaves it. The cluster is authenticated by
the digest of its root certificate. At the first login, that digest is part of the address that an
admin has supplied. Later logins read it from the saved context.
"""

import shlex
from collections.abc import Sequence
from typing import Final

from strongroom.cluster.client import context_files
from strongroom.cluster.client.credentials import signing_request
from strongroom.cluster.client.enrolment import DEFAULT_NAME, keep
from strongroom.cluster.client.output import announcing_delay, warn
from strongroom.cluster.features.sign_on.ldap.command import sign_on_at_directory
from strongroom.cluster.features.sign_on.login_address import LoginAddress
from strongroom.cluster.features.sign_on.login_provider import sign_on_at_provider
from strongroom.cluster.pki.trust_bundle import ProvenCluster
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api import sign_on as api
from strongroom.cluster.protocol.fallback_addresses import list_loopback_addresses
from strongroom.cluster.protocol.ids import check_name

_GROUPS_SHOWN: Final = 20
_ASK: Final = "ask an admin for the address that `strongroom sign-on show` prints"


def login(
    addresses: Sequence[LoginAddress],
    name: str | None,
    *,
    user: str | None = None,
    device: bool,
    opens_browser: bool,
) -> context_files.Context:
    """Log in through single sign-on, and return the context that holds the new certificate.

    The context is saved under `name`. `addresses` lists the managers to contact; if it is empty,
    the addresses come from the existing context.

    For LDAP, `user` is the login name. For OpenID Connect, `device` selects a login by device code,
    and `opens_browser` allows a browser to be opened automatically.
    """
    files = context_files.ContextFiles(context_files.read_settings())
    place = _given_place(addresses) if addresses else _known_place(files, name)
    wanted, operator = _choose_context(files, place, name if addresses else files.chosen(name).name)
    cluster = _authenticate_cluster(place)
    offer = cluster.send(api.read_login_offer())
    key_pem = files.pending_key(wanted)
    csr = signing_request(key_pem)
    if offer.get("takes_passwords"):
        reply = sign_on_at_directory(cluster, user, csr)
    elif user is None:
        reply = sign_on_at_provider(cluster, offer, csr, device=device, opens_browser=opens_browser)
    else:
        raise errors.InvalidRequest("people log in to this cluster in a browser; leave out --user")
    if warning := reply.get("warning"):
        warn(warning)
    if operator not in {"", reply["name"]}:
        raise errors.PermissionDenied(
            f"you signed on as {reply['name']}, but context {wanted} is {operator}'s; choose "
            f"the account of {operator}, or name another context with --context and --manager"
        )
    if reply["role"] == "member" and not reply["teams"]:
        separator = ", " if user is None else " | "  # distinguished names have commas
        groups = separator.join(reply["groups"][:_GROUPS_SHOWN]) or "none"
        groups += f"{separator}..." if len(reply["groups"]) > _GROUPS_SHOWN else ""
        warn(
            "you are not in any team yet, so you have no access; ask an admin to add you, or one "
            f"of your groups at the provider ({groups}), to a team"
        )
    again = dict.fromkeys((*place.managers, *reply["join_addresses"]))
    place = place._replace(managers=tuple(again), user=user or "")
    return keep(
        files, wanted, reply, key_pem, place.root_digest, place, reached=cluster.addresses[0]
    )


def _given_place(addresses: Sequence[LoginAddress]) -> context_files.SignOnPlace:
    digests = {manager.root_digest for manager in addresses}
    if len(digests) > 1:
        raise errors.InvalidRequest(f"the addresses belong to different clusters; {_ASK}")
    return context_files.SignOnPlace(tuple(manager.address for manager in addresses), digests.pop())


def _known_place(files: context_files.ContextFiles, name: str | None) -> context_files.SignOnPlace:
    if not files.names():
        raise errors.NotFound(
            f"this machine knows no cluster yet; {_ASK}, and give it with --manager ADDRESS"
        )
    context = files.chosen(name)
    if context.sign_on is None:
        raise errors.InvalidRequest(
            f"the operator of context {context.name} does not use single sign-on, and its "
            f"certificate is renewed automatically; for another context {_ASK}, and give it with "
            "--manager ADDRESS"
        )
    return context.sign_on


def _choose_context(
    files: context_files.ContextFiles, place: context_files.SignOnPlace, name: str | None
) -> tuple[str, str]:
    """Choose the context in which to save a login. Return `(context name, operator name)`.

    The operator name is "" if the context does not exist yet. An existing context is reused only if
    it came from a sign-on to the same cluster, which `place` identifies. Otherwise AlreadyExists is
    raised.
    """
    wanted = check_name(name or DEFAULT_NAME)
    if not files.exists(wanted):
        return wanted, ""
    context = files.load(wanted)
    if context.sign_on is None or context.sign_on.root_digest != place.root_digest:
        raise errors.AlreadyExists(
            f"context {wanted} belongs to another cluster or root CA, or has a certificate of its "
            "own; give a new name with --context NAME"
        )
    return wanted, context.operator


def _authenticate_cluster(place: context_files.SignOnPlace) -> ProvenCluster:
    addresses = dict.fromkeys((*place.managers, *list_loopback_addresses(place.managers)))
    try:
        with announcing_delay("a manager to respond"):
            return ProvenCluster.prove(tuple(addresses), place.root_digest)
    except errors.PermissionDenied:
        user = f" --user {shlex.quote(place.user)}" if place.user else ""
        raise errors.PermissionDenied(
            f"{place.managers[0]} does not belong to the cluster that the address names, or has "
            f"a new root CA; {_ASK}, run `strongroom operator login --manager ADDRESS --context "
            f"NEW_NAME{user}`, then `strongroom context use NEW_NAME`"
        ) from None
