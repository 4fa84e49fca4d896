"""`strongroom operator login`: gets a certificate for hours from a sign-on at the provider.

The key is made on this machine and stays here. The cluster proves itself by its root's digest: from
the address that an admin gave, later from the context.
"""

import webbrowser
from collections.abc import Callable, Sequence
from threading import Thread
from typing import Final

from strongroom.cluster.client.context_files import (
    Context,
    ContextFiles,
    SignOnPlace,
    has_browser,
    read_settings,
)
from strongroom.cluster.client.credentials import credential_text, signing_request
from strongroom.cluster.client.enrolment import DEFAULT_NAME, keep
from strongroom.cluster.client.output import say, warn
from strongroom.cluster.pki.csr import check_csr, public_key_digest
from strongroom.cluster.pki.trust_bundle import ProvenCluster
from strongroom.cluster.protocol.api import sign_on as api
from strongroom.cluster.protocol.errors import (
    AlreadyExists,
    InvalidRequest,
    NotFound,
    OutcomeUnknown,
    PayloadTooLarge,
    PermissionDenied,
)
from strongroom.cluster.protocol.ids import check_name
from strongroom.cluster.sign_on.client import Client
from strongroom.cluster.sign_on.login_address import LoginAddress
from strongroom.cluster.sign_on.provider import Web
from strongroom.cluster.system import Clock, Entropy

TRIES: Final = 3
"""How often the ID token is sent if the answer is lost; the manager repeats it."""
_ASK: Final = "ask an admin for the address that `strongroom sign-on show` prints"


def login(
    addresses: Sequence[LoginAddress], name: str | None, *, device: bool, opens_browser: bool
) -> Context:
    """Sign on, write the context and return it.

    `addresses`: empty to sign on again in an existing context. `name`: of the context.
    """
    files, clock, entropy = ContextFiles(read_settings()), Clock(), Entropy()
    place = _given_place(addresses) if addresses else _known_place(files, name)
    wanted, operator = _context(files, place, name if addresses else files.chosen(name).name)
    cluster = _proven(place)
    offer = cluster.send(api.read_login_offer())
    key_pem = files.pending_key(wanted)
    csr = signing_request(key_pem)
    web = Web(offer["authorities"], clock)
    client = Client(
        web=web,
        provider=web.find(offer["issuer"]),
        client_id=offer["client_id"],
        claims=tuple(offer["claims"]),
        nonce=public_key_digest(check_csr(csr)),
    )
    if device:
        from strongroom.cluster.sign_on.client import by_device_code

        if offer.get("device_codes") is not True:
            raise InvalidRequest(
                "this cluster does not accept device codes; an admin can allow them with "
                "`strongroom sign-on set --device-codes`"
            )
        id_token = by_device_code(client, clock, _show_code)
    else:
        from strongroom.cluster.sign_on.client import by_browser

        opens = opens_browser and has_browser()
        id_token = by_browser(client, offer["port"], entropy, _opener(opens=opens))
    reply = _exchange(cluster, api.Login(id_token=credential_text(id_token, "id token"), csr=csr))
    if operator not in {"", reply["name"]}:
        raise PermissionDenied(
            f"you signed on as {reply['name']}, but context {wanted} is {operator}'s; choose "
            f"the account of {operator}, or name another context with --context and --manager"
        )
    if reply["role"] == "member" and not reply["teams"]:
        groups = ", ".join(reply["groups"]) or "none"
        warn(
            "you are not in any team yet, so you have no access; ask an admin to add you, or one "
            f"of your groups at the provider ({groups}), to a team"
        )
    again = dict.fromkeys((*place.managers, *reply["join_addresses"]))
    place = place._replace(managers=tuple(again))
    return keep(files, wanted, reply, key_pem, place.root_digest, place)


def _given_place(addresses: Sequence[LoginAddress]) -> SignOnPlace:
    digests = {one.root_digest for one in addresses}
    if len(digests) > 1:
        raise InvalidRequest(f"the addresses belong to different clusters; {_ASK}")
    return SignOnPlace(tuple(one.address for one in addresses), digests.pop())


def _known_place(files: ContextFiles, name: str | None) -> SignOnPlace:
    if not files.names():
        raise NotFound(
            f"this machine knows no cluster yet; {_ASK}, and give it with --manager ADDRESS"
        )
    context = files.chosen(name)
    if context.sign_on is None:
        raise InvalidRequest(
            f"the operator of context {context.name} does not use single sign-on, and its "
            f"certificate is renewed automatically; for another context {_ASK}, and give it with "
            "--manager ADDRESS"
        )
    return context.sign_on


def _context(files: ContextFiles, place: SignOnPlace, name: str | None) -> tuple[str, str]:
    """Return the name of the context to write, and its operator if it exists."""
    wanted = check_name(name or DEFAULT_NAME)
    if not files.exists(wanted):
        return wanted, ""
    context = files.load(wanted)
    if context.sign_on is None or context.sign_on.root_digest != place.root_digest:
        raise AlreadyExists(
            f"context {wanted} belongs to another cluster or has a certificate of its own; give a "
            "new name with --context NAME"
        )
    return wanted, context.operator


def _proven(place: SignOnPlace) -> ProvenCluster:
    try:
        return ProvenCluster.prove(place.managers, place.root_digest)
    except PermissionDenied:
        raise PermissionDenied(
            f"{place.managers[0]} does not belong to the cluster that the address names; {_ASK}"
        ) from None


def _exchange(cluster: ProvenCluster, body: api.Login) -> api.LoginEnrolment:
    """Return the manager's reply to the ID token."""
    for _ in range(TRIES):
        try:
            return cluster.send(api.log_in(body=body))
        except OutcomeUnknown:
            continue
        except PayloadTooLarge:
            raise InvalidRequest(
                "the ID token is too large, usually because of many groups; have the provider send "
                "only those that are assigned to this client"
            ) from None
    raise OutcomeUnknown("the manager's response was lost; run `strongroom operator login` again")


def _opener(*, opens: bool) -> Callable[[str], None]:
    """Return what shows the provider's page."""

    def open_page(address: str) -> None:
        if opens:
            # Some browsers keep their caller until they end.
            Thread(target=webbrowser.open, args=(address,), daemon=True).start()
            warn("sign on in the browser; if it shows no page, open this address on this machine:")
        else:
            warn("open this address in a browser on this machine:")
        say(address)

    return open_page


def _show_code(address: str, code: str) -> None:
    warn("open this address in any browser, and enter the code:")
    say(f"{address}  {code}")
