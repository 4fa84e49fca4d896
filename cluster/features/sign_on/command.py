"""`strongroom sign-on`: configures the identity provider or LDAP directory used for logins."""

from argparse import Namespace
from datetime import timedelta
from functools import partial
from typing import Final

from strongroom.cluster.cli.shared.arguments import Parser, Verbs, count, duration, set_api_handler
from strongroom.cluster.cli.shared.closed_ports import warn_if_closed
from strongroom.cluster.client.connection import connect
from strongroom.cluster.client.credentials import read_password
from strongroom.cluster.client.layouts import print_object
from strongroom.cluster.client.output import print_result, say, warn
from strongroom.cluster.client.this_release import require_upgraded_managers
from strongroom.cluster.features.sign_on.authorities import select_certificates
from strongroom.cluster.features.sign_on.ldap import command as directory
from strongroom.cluster.pki.ca_files import CA_FILE_BYTES
from strongroom.cluster.protocol.api import sign_on as api
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.parsing import path_flag

_CLIENT_SECRET_BYTES: Final = 4096
_SHOWN_OTHERWISE: Final = {"authorities", "login", "directory", "port", "revision", "ttl_s"}
_SHOWN_FOR_DIRECTORY: Final = ("admin_group", "required_groups")
_PROVIDER_FLAGS: Final = (
    "--client-id", "--client-secret-file", "--scope", "--name-claim", "--groups-claim",
    "--require-domain", "--device-codes", "--port", "--client-secret-in-form",
)  # fmt: skip


def add_commands(parser: Parser) -> None:
    """Add the verbs of `strongroom sign-on`."""
    verbs = Verbs(parser)
    connected = verbs.add_parser(
        "set",
        help="set the identity provider or LDAP directory, replacing the current one",
        description="With --issuer, the provider must support OpenID Connect. Register a client "
        "with it, with PKCE and the redirect URI http://127.0.0.1/signed-on on any port. With "
        "--ldap, give --preset, --base and --reader, and name groups by their distinguished "
        "names. All settings are replaced: repeat those that are to stay. Another provider ends "
        "all logins, also yours, unless you have a certificate of your own.",
    )
    kind = connected.add_mutually_exclusive_group(required=True)
    kind.add_argument("--issuer", metavar="URL", help="the provider's issuer URL (https)")
    kind.add_argument(
        "--ldap",
        action="append",
        metavar="URL",
        help="a server of the directory: ldaps://HOST, or ldap://HOST for StartTLS; repeatable",
    )
    connected.add_argument(
        "--client-id",
        metavar="ID",
        help="the client id registered with the provider",
    )
    connected.add_argument(
        "--client-secret-file",
        metavar="FILE",
        help="file with the client secret, if the provider requires one; - is standard input; "
        "only managers use it",
    )
    connected.add_switch(
        "--client-secret-in-form",
        help="send the client secret in the form (client_secret_post), even if the provider "
        "offers HTTP Basic",
    )
    connected.add_repeatable(
        "--scope",
        metavar="SCOPE",
        help="request this scope besides openid; repeatable (default: email, profile and the "
        "claims' names, if the provider lists them)",
    )
    connected.add_argument(
        "--name-claim",
        default="email",
        metavar="CLAIM",
        help="the claim that holds the operator's name; use one that people cannot change "
        "themselves (default: email)",
    )
    connected.add_argument(
        "--groups-claim",
        default="groups",
        metavar="CLAIM",
        help="the claim with a person's groups; it may be nested, as in realm_access.roles "
        "(default: groups)",
    )
    connected.add_argument(
        "--admin-group", default="", metavar="GROUP", help="people in this group are admins"
    )
    connected.add_repeatable(
        "--require-group",
        metavar="GROUP",
        help="only people in this group, or in the admin group, may log in; repeatable",
    )
    connected.add_repeatable(
        "--require-domain",
        metavar="DOMAIN",
        help="only people with a verified email address in this domain may log in; repeatable",
    )
    connected.add_switch(
        "--restrictions-rm",
        help="remove a current --require-group, --require-domain or --person-filter that this "
        "command leaves out, instead of refusing",
    )
    connected.add_argument(
        "--ttl",
        type=duration,
        default=timedelta(hours=8).total_seconds(),
        metavar="TIME",
        help="how long a login is valid: 5m to 24h (default: 8h)",
    )
    connected.add_argument(
        "--ca-file",
        type=path_flag,
        metavar="FILE",
        help="file with the CA certificates that verify the provider or directory: PEM, DER or "
        "PKCS #7 (default: each machine's system certificates)",
    )
    connected.add_switch(
        "--device-codes", help="allow `operator login --device`, for machines without a browser"
    )
    connected.add_argument(
        "--port",
        type=count,
        default=0,
        metavar="N",
        help="the port of the redirect URI, if the provider requires a fixed one (default: any)",
    )
    connected.add_switch(
        "--dry-run", help="test the settings and show whose access changes, but store nothing"
    )
    directory.add_directory_flags(connected)
    set_api_handler(connected, partial(_set, connected))

    directory.add_test(verbs)

    show = verbs.add_parser(
        "show", help="show the identity provider and the command for logging in"
    )
    set_api_handler(show, _show, admin_socket=True)

    rm = verbs.add_parser(
        "rm",
        help="remove the identity provider, and end all logins",
        description="Everybody who signed on loses access at once, and their unused tokens end. "
        "That includes you, unless you have a certificate of your own or use --admin-socket. Their "
        "operators and teams stay, for a later `sign-on set`.",
    )
    set_api_handler(rm, _remove, admin_socket=True)


def _set(parser: Parser, args: Namespace) -> None:
    _check_flags(parser, args)
    authorities = "" if args.ca_file is None else _certificates(args)
    response = (directory.set_directory if args.ldap else _set_provider)(args, authorities)
    for warning in response.get("warnings") or ():
        warn(warning)
    if args.dry_run:
        print_result(args, response, "dry run: nothing was changed", name=response.get("issuer"))
        return
    warn_if_closed(connect(args))
    print_result(args, response, "people sign on with:", name=response.get("issuer"))
    if args.format == "table" and not args.quiet:
        say(_command(response))


def _check_flags(parser: Parser, args: Namespace) -> None:
    """Exit with a usage error if required flags are missing, or OIDC and LDAP flags are mixed."""

    def is_given(flag: str) -> bool:
        name = flag.removeprefix("--").replace("-", "_")
        return bool(getattr(args, name) != parser.get_default(name))

    kind, required, foreign = (
        ("--ldap", directory.REQUIRED_FLAGS, _PROVIDER_FLAGS)
        if args.ldap
        else ("--issuer", ("--client-id",), directory.FLAGS)
    )
    if missing := [flag for flag in required if not is_given(flag)]:
        parser.error(f"the following arguments are required: {', '.join(missing)}")
    if wrong := [flag for flag in foreign if is_given(flag)]:
        parser.error(f"argument {wrong[0]}: not allowed with argument {kind}")


def _set_provider(args: Namespace, authorities: str) -> api.SignOnSettings:
    draft = api.SignOnDraft(
        issuer=args.issuer,
        client_id=args.client_id,
        name_claim=args.name_claim,
        groups_claim=args.groups_claim,
        admin_group=args.admin_group,
        ttl_s=args.ttl,
        authorities=authorities,
        device_codes=args.device_codes,
        port=args.port,
        scopes=tuple(scope for given in args.scope for scope in given.split() or [given]),
        client_secret=_read_client_secret(args.client_secret_file),
        client_secret_in_form=args.client_secret_in_form,
        required_groups=tuple(args.require_group),
        required_domains=tuple(args.require_domain),
        dry_run=args.dry_run,
        remove_restrictions=args.restrictions_rm,
    )
    return connect(args).send(api.set_sign_on(body=draft.without_defaults()))


def _show(args: Namespace) -> None:
    response = connect(args).send(api.show_sign_on())
    if args.format == "json" or args.quiet:
        print_object(args, response, name=response.get("issuer"))
        return
    if servers := response.get("directory"):
        shown = {**servers, **{key: response.get(key) for key in _SHOWN_FOR_DIRECTORY}}
    else:
        shown = {key: value for key, value in response.items() if key not in _SHOWN_OTHERWISE}
        shown["port"] = response.get("port") or "any"
    own = {
        "certificates": f"{response['ttl_s'] / 3600:g} hours",
        "provider's authority": "from --ca-file" if response.get("authorities") else "public",
    }
    print_object(args, {**shown, **own}, name=None)
    say("people sign on with:")
    say(_command(response))


def _remove(args: Namespace) -> None:
    connection = connect(args)
    require_upgraded_managers(connection)
    response = connection.send(api.remove_sign_on())
    line = "nobody signs on any more, and all logins have ended"
    print_result(args, response, line, name=response.get("issuer"))


def _command(response: api.SignOnSettings) -> str:
    managers = " ".join(f"--manager {address}" for address in response["login"])
    return f"strongroom operator login {managers}" + (
        " --user NAME" if response.get("directory") else ""
    )


def _read_client_secret(source: str | None) -> str:
    if source is None:
        return ""
    text = read_password(source, "client secret", _CLIENT_SECRET_BYTES).strip()
    if not text:
        raise InvalidRequest("the input contains no client secret; check the file or the pipe")
    return text


def _certificates(args: Namespace) -> str:
    with args.ca_file.open("rb") as file:
        return select_certificates(file.read(CA_FILE_BYTES + 1), str(args.ca_file))
