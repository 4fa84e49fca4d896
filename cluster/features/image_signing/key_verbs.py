"""`operator signing-key`: the public keys with which operators sign images."""

from argparse import Namespace

from strongroom.cluster.cli.shared.arguments import Verbs, set_api_handler
from strongroom.cluster.client.connection import connect
from strongroom.cluster.client.layouts import Columns, print_rows
from strongroom.cluster.client.output import print_result, warn
from strongroom.cluster.protocol.api import signing as api
from strongroom.cluster.protocol.errors import NotFound

_COLUMNS: Columns[api.SigningKey] = (
    ("FINGERPRINT", lambda key: key.get("fingerprint")),
    ("ALGORITHM", lambda key: key.get("algorithm")),
    ("OPERATOR", lambda key: key.get("operator")),
    ("ADDED", lambda key: key.get("created_at")),
    ("REMOVED", lambda key: key.get("removed_at")),
)


def add_verbs(operator_verbs: Verbs) -> None:
    """Add `operator signing-key` and its verbs."""
    parser = operator_verbs.add_parser("signing-key", help="manage the keys that sign images")
    verbs = Verbs(parser, "key_verb")
    add = verbs.add_parser(
        "add",
        help="register your public key for signing images",
        description="Takes cosign.pub, or the .pub file of an SSH key: Ed25519, ECDSA, or RSA with "
        "at least 2,048 bits. Your signatures count for the teams that you are in.",
    )
    add.add_argument("file", metavar="FILE", help="file with the public key; - is standard input")
    ls = verbs.add_parser(
        "ls", help="list signing keys; only admins and auditors see those of other operators"
    )
    rm = verbs.add_parser(
        "rm",
        help="remove a signing key; its existing signatures stay valid",
        description="No new signature of this key is accepted. If the key was stolen, also run "
        "`strongroom image withdraw --key FINGERPRINT`.",
    )
    rm.add_argument(
        "key", metavar="FINGERPRINT", help="the key, as `operator signing-key ls` prints it"
    )
    for verb, run in ((add, _add), (ls, _list), (rm, _remove)):
        set_api_handler(verb, run)


def _add(args: Namespace) -> None:
    from strongroom.cluster.features.image_signing.files import read_public_key

    key = read_public_key(args.file)
    response = connect(args).send(
        api.add_signing_key(body=api.SigningKeyDraft(public_key=key.text))
    )
    line = f"signing key {key.fingerprint} is registered for {response['operator']}"
    print_result(args, response, line, name=response.get("fingerprint"))


def _list(args: Namespace) -> None:
    keys = connect(args).send(api.list_signing_keys())["keys"]
    print_rows(args, keys, _COLUMNS)


def _remove(args: Namespace) -> None:
    connection = connect(args)
    keys = connection.send(api.list_signing_keys())["keys"]
    key = next(
        (known for known in keys if args.key in {known.get("fingerprint"), known.get("id")}), None
    )
    if key is None:
        raise NotFound("there is no such signing key; see `strongroom operator signing-key ls`")
    response = connection.send(api.remove_signing_key(key["id"]))
    fingerprint = key["fingerprint"]
    print_result(
        args, response, f"signing key {fingerprint} removed", name=response.get("fingerprint")
    )
    if count := response.get("signatures", 0):
        warn(
            f"signatures of this key still count ({count}); to end that, run `strongroom image "
            f"withdraw --key {fingerprint}`"
        )
