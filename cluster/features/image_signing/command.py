"""`strongroom image`: signs container images, and lists, checks and withdraws their signatures."""

from argparse import Namespace
from collections.abc import Sequence
from typing import Final

from strongroom.cluster.cli.delivery import signing_preview
from strongroom.cluster.cli.shared.arguments import (
    Parser,
    Verbs,
    add_consent,
    not_empty,
    set_api_handler,
)
from strongroom.cluster.client.connection import Connection, connect
from strongroom.cluster.client.layouts import Columns, print_rows
from strongroom.cluster.client.output import (
    ExitCode,
    cell,
    complain,
    print_json,
    print_result,
    tell,
    warn,
)
from strongroom.cluster.protocol.api import signing as api
from strongroom.cluster.protocol.api.checked import present
from strongroom.cluster.protocol.errors import InvalidRequest, NotFound
from strongroom.cluster.protocol.image_digests import digest_of

WITHDRAWALS_PER_REQUEST: Final = 50
_IMAGE_HELP: Final = "the name of a local Docker image, or [NAME@]sha256:HEX"
_CANNOT_TELL: Final = (
    "cannot tell whether a further signature admits the image by another digest, such as that of "
    "another build; look for its name in `strongroom image ls`"
)
_COLUMNS: Columns[api.Signature] = (
    ("ID", lambda signature: signature.get("id")),
    ("NAMES", lambda signature: signature.get("names")),
    ("SIGNER", lambda signature: signature.get("signer")),
    ("TEAMS", lambda signature: signature.get("teams")),
    ("SIGNED", lambda signature: signature.get("signed_at")),
    ("DIGESTS", lambda signature: signature.get("digests")),
)
_WITHDRAWN_COLUMNS: Columns[api.Signature] = (
    ("WITHDRAWN", lambda signature: signature.get("withdrawn_at")),
)
_POLICY_COLUMNS: Columns[api.SigningPolicy] = (
    ("KIND", lambda policy: policy.get("kind")),
    ("NAME", lambda policy: policy.get("name")),
    ("SIGNED BY", lambda policy: policy.get("teams")),
    ("EXISTS", lambda policy: policy.get("exists")),
)


def add_commands(parser: Parser) -> None:
    """Add the verbs of `strongroom image`."""
    verbs = Verbs(parser)
    sign = verbs.add_parser(
        "sign",
        help="sign an image with an SSH key, on behalf of your teams",
        description="Given an image name, signs the local image's id and all its repository "
        "digests, as `docker` reports them. On the containerd image store of Docker 28.1 or "
        "later, also signs its manifest for this machine's platform, so that an unchanged "
        "rebuild stays signed. Given a digest, signs only that digest and "
        "does not need Docker. `ssh-keygen` creates the signature and asks for the "
        "key's passphrase. Register the key first with `strongroom operator "
        "signing-key add`.",
    )
    sign.add_argument("image", metavar="IMAGE", help=_IMAGE_HELP)
    sign.add_argument(
        "--ssh-key",
        required=True,
        metavar="FILE",
        help="your private key, or the .pub file of a key in ssh-agent",
    )

    add = verbs.add_parser(
        "add",
        help="submit a signature that you made with cosign or ssh-keygen",
        description="Accepts the bundle written by `cosign sign --key KEY --bundle FILE` (cosign "
        "3), or the FILE.sig written by `ssh-keygen -Y sign -n strongroom-image`. "
        "FILE, the list of digests, must be next to FILE.sig. Attestations, keyless "
        "bundles and the output of cosign 2 are refused.",
    )
    add.add_argument("file", metavar="FILE", help="the signature file; - is standard input")

    ls = verbs.add_parser("ls", help="list the signatures that are in effect")
    ls.add_argument(
        "image", metavar="IMAGE", nargs="?", help=f"only signatures of this image: {_IMAGE_HELP}"
    )
    ls.add_argument(
        "--signer", type=not_empty, metavar="NAME", help="only the signatures of this operator"
    )
    ls.add_switch("--withdrawn", help="also list withdrawn signatures")

    check = verbs.add_parser(
        "check",
        help="check whether a service's volumes would be mounted for an image",
        description="Exits with 0 if the image is admitted, and with 1 if a team's signature is "
        "missing. Run it after pulling the image and before `docker compose up`, "
        "because compose stops the old container before the new one is refused.",
    )
    check.add_argument(
        "images", metavar="IMAGE", nargs="+", help=f"{_IMAGE_HELP}; or all digests of one image"
    )
    check.add_argument(
        "--service", required=True, metavar="NAME", help="the service that would use the image"
    )

    withdraw = verbs.add_parser(
        "withdraw",
        help="withdraw signatures; containers that relied on them lose their files",
        description="Shows the signatures and the affected containers, then asks for "
        "confirmation. Signers can withdraw their own signatures; admins can withdraw "
        "any. A signature is withdrawn only if it matches all the filters that you "
        "give. An image has several digests, so other signatures may still admit it: the "
        "command names them, or says that it cannot tell.",
    )
    withdraw.add_argument("image", metavar="IMAGE", nargs="?", help=_IMAGE_HELP)
    withdraw.add_repeatable(
        "--id", type=not_empty, help="a signature's id from `image ls`; repeatable"
    )
    withdraw.add_argument(
        "--signer", type=not_empty, metavar="NAME", help="only signatures by this operator"
    )
    withdraw.add_argument(
        "--key", type=not_empty, metavar="FINGERPRINT", help="only signatures made with this key"
    )
    add_consent(withdraw, "the withdrawal")

    policies = verbs.add_parser(
        "policies",
        help="list the services and secrets that require signed images",
        description="Admins change a policy with --signed-by and --signed-by-rm of `service "
        "update` and `secret update`. A policy outlives its service or secret: it "
        "applies to a new one with the same name.",
    )
    for verb, run in (
        (sign, _sign),
        (add, _add),
        (ls, _list),
        (check, _check),
        (withdraw, _withdraw),
        (policies, _list_policies),
    ):
        set_api_handler(verb, run)


def _sign(args: Namespace) -> int:
    from strongroom.cluster.features.image_signing.programs import resolve_image, sign_with_ssh_key

    connection = connect(args)
    image = resolve_image(args.image)
    if image.warning:
        warn(image.warning)
    references = list(image.references.values())
    return _submit(args, connection, sign_with_ssh_key(references, args.ssh_key))


def _add(args: Namespace) -> int:
    from strongroom.cluster.features.image_signing.files import read_signature

    document = read_signature(args.file)
    return _submit(args, connect(args), document)


def _submit(args: Namespace, connection: Connection, document: str) -> int:
    signature = connection.send(api.add_image_signature(body=api.SignatureDraft(document=document)))
    line = (
        f"signed by {signature['signer']} for "
        f"{' and '.join(signature['teams'])}: "
        f"{' '.join(signature['digests'])}"
    )
    print_result(args, signature, line, name=signature.get("id"))
    return ExitCode.DONE


def _find_digests(images: Sequence[str]) -> list[str]:
    """Return the digests of the image that the user named on the command line.

    `images` contains either the digests themselves, or one image name to look up in Docker.
    """
    digests = [digest for digest in map(digest_of, images) if digest]
    if len(digests) == len(images):
        return list(dict.fromkeys(digests))
    if len(images) > 1:
        raise InvalidRequest("give one image: its name, or all its digests")
    from strongroom.cluster.features.image_signing.programs import resolve_image

    return list(resolve_image(images[0]).references)


def _list(args: Namespace) -> None:
    digests = _find_digests([args.image]) if args.image else []
    connection = connect(args)
    by_id: dict[str, api.Signature] = {}
    for part in [[digest] for digest in digests] or [[]]:
        request = api.list_image_signatures(
            digest=part, signer=args.signer or "", withdrawn=args.withdrawn
        )
        by_id |= {
            signature["id"]: signature for signature in connection.send(request)["signatures"]
        }
    signatures = list(by_id.values())
    print_rows(args, signatures, (*_COLUMNS, *_WITHDRAWN_COLUMNS) if args.withdrawn else _COLUMNS)
    counting = [signature for signature in signatures if not signature.get("waits_for_admission")]
    if len(counting) < len(signatures):
        warn("some of these count only once they are admitted; see `strongroom backup rights ls`")
    left = (
        signature
        for signature in counting
        if signature.get("teams_left") and not signature.get("withdrawn_at")
    )
    for signer in sorted({signature["signer"] for signature in left}):
        warn(
            f"{signer} has left a team that they signed for; their signatures count until you run "
            f"`strongroom image withdraw --signer {signer}`"
        )


def _check(args: Namespace) -> int:
    digests = _find_digests(args.images)
    check = api.ImageCheck(digests=digests, service=args.service)
    result = connect(args).send(api.check_image(body=check))
    service = present(result["service"], "service")
    if args.format == "json":
        print_json(result)
    if service.get("admitted") is not True:
        missing = " and ".join(service["missing"])
        return complain(
            f"service {args.service} would refuse {digests[0]}: it lacks a signature of {missing}; "
            "ask a member to run `strongroom image sign`"
        )
    if args.format != "json" and not args.quiet:
        teams = " and ".join(service["required"])
        reason = f"it is signed by {teams}" if teams else "the service has no signing policy"
        tell(args, f"service {args.service} admits {digests[0]}: {reason}")
    return ExitCode.DONE


def _withdraw(args: Namespace) -> int:
    digests = _find_digests([args.image]) if args.image else []
    if not (digests or args.id or args.signer or args.key):
        return complain("give an image, --id, --signer or --key", ExitCode.USAGE)
    connection = connect(args)
    selection = api.SignatureSelection(
        digests=digests, ids=args.id, signer=args.signer or "", key=args.key or ""
    )
    try:
        preview = connection.send(api.preview_withdrawal(body=selection))
    except NotFound:
        if args.image:
            warn(_CANNOT_TELL)
        raise
    selected = preview["signatures"]
    lines = [
        *(f"to withdraw: {_describe(signature)}" for signature in selected),
        *(f"still counts: {_describe(signature)}" for signature in preview["remaining"]),
        *(signing_preview.describe_impact(preview) or [signing_preview.NO_IMPACT]),
    ]
    if services := signing_preview.name_services(preview):
        certainty = "may" if preview["remaining"] else "will"
        lines.append(f"services that {certainty} refuse to start these images: {services}")
    if args.dry_run:
        signing_preview.print_preview(args, preview, lines)
    else:
        signing_preview.confirm(args, lines, "Withdraw?")
        _withdraw_previewed(args, connection, preview)
    _warn_of_other_signatures(args, preview)
    return ExitCode.DONE


def _withdraw_previewed(
    args: Namespace, connection: Connection, preview: api.WithdrawalPreview
) -> None:
    # By id: a signature that was made after the preview stays.
    ids = [signature["id"] for signature in preview["signatures"]]
    withdrawn: list[api.Signature] = []
    for start in range(0, len(ids), WITHDRAWALS_PER_REQUEST):
        part = api.Withdrawal(ids=ids[start : start + WITHDRAWALS_PER_REQUEST])
        done = connection.send(api.withdraw_signatures(body=part))["signatures"]
        withdrawn += done
        for signature in done if args.format != "json" else ():
            print_result(
                args,
                signature,
                f"signature {cell(signature.get('id'))} withdrawn",
                name=signature.get("id"),
            )
    if args.format == "json":
        print_json({**preview, "signatures": withdrawn})


def _warn_of_other_signatures(args: Namespace, preview: api.WithdrawalPreview) -> None:
    # Whoever withdraws only a signer's or a key's signatures wants the others to stay.
    if preview["remaining"] and not (args.signer or args.key):
        flags = " ".join(f"--id {signature['id']}" for signature in preview["remaining"])
        warn(
            "the image stays signed, so its containers may keep their files; to end that, run "
            f"`strongroom image withdraw {flags}` as the signer or an admin"
        )
    if preview.get("has_unlisted", True):
        warn(_CANNOT_TELL)


def _describe(signature: api.Signature) -> str:
    names = f" ({cell(signature['names'])})" if signature.get("names") else ""
    return (
        f"{cell(signature.get('id'))} by {cell(signature.get('signer'))} for "
        f"{cell(signature.get('teams'))}: {cell(signature.get('digests'))}{names}"
    )


def _list_policies(args: Namespace) -> None:
    policies = connect(args).send(api.list_signing_policies())["policies"]
    print_rows(args, policies, _POLICY_COLUMNS, lambda policy: policy.get("name"))
