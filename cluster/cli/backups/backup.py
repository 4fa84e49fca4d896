"""`strongroom backup`: creates, verifies, lists and restores backups of the whole store.

A backup is a file of ciphertext. Verifying needs no manager: this machine opens every record with
the unlock key or a recovery key.
"""

from argparse import Namespace
from collections.abc import Callable
from operator import methodcaller
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast

from strongroom.cluster.cli.backups import lost
from strongroom.cluster.cli.backups.backup_rights import add_rights_verbs
from strongroom.cluster.cli.shared import arguments
from strongroom.cluster.cli.shared.backup_advice import ask_for_backup
from strongroom.cluster.cli.shared.features import add_feature_verbs
from strongroom.cluster.cli.shared.root_key import report_new_root_key
from strongroom.cluster.client import layouts, output
from strongroom.cluster.client.connection import connect
from strongroom.cluster.protocol.api import recovery_keys as api
from strongroom.cluster.protocol.api.checked import present
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.key_checks import check_room_for_recovery_key
from strongroom.cluster.protocol.plurals import counted
from strongroom.cluster.protocol.secret_bytes import SecretBytes

if TYPE_CHECKING:
    from strongroom.cluster.backup.file import Head
    from strongroom.cluster.backup.keys import OpeningKey

_FILES: Final = (
    ("FILE", "file"),
    ("AS OF", "as_of"),
    ("CLUSTER", "cluster"),
    ("RECORDS", "records"),
    ("BYTES", "bytes"),
    ("CONTINUES", "continues"),
    ("PROBLEM", "problem"),
)
_KEYS: layouts.Columns[api.RecoveryKeyState] = (
    ("ID", lambda key: key.get("id")),
    ("CREATED", lambda key: key.get("created_at")),
    ("BY", lambda key: key.get("created_by")),
)


def add_commands(parser: arguments.Parser) -> None:
    """Add the verbs of `strongroom backup`."""
    verbs = arguments.Verbs(parser)
    create = verbs.add_parser(
        "create",
        help="write a backup of the whole cluster to a new file",
        description="Works through any manager, without downtime. The backup is an encrypted "
        "snapshot of all secrets, nodes, services and the audit log with its exports. "
        "Any unlock key "
        "or recovery key that exists when the backup is created can decrypt it. "
        "Operators with the role backup may use this command. Without a quorum, run it as root "
        "on a manager with --admin-socket: the backup then has what that manager has.",
    )
    create.add_argument(
        "file",
        nargs="?",
        metavar="FILE",
        default=".",
        help="a new file, or a directory for a file named after the time (default: this "
        "directory); - is standard output",
    )
    create.add_argument(
        "--since",
        metavar="BACKUP",
        help="write an incremental backup: only what changed since this backup or increment; a "
        "restore needs both files. If the root key was replaced since, writes a full backup",
    )
    arguments.set_api_handler(create, _create, admin_socket=True)

    verify = verbs.add_parser(
        "verify",
        help="check that a backup can be restored, without a cluster",
        description="With a key, decrypts and cross-checks every record and audit link, as a "
        "restore does. Without a key, only detects a damaged file. Needs no manager "
        "and no context, and changes nothing.",
    )
    add_files(verify)
    add_opening_key(verify)
    _add_format_without_quiet(verify)
    verify.set_defaults(run=_verify)

    add_feature_verbs("backup", verbs)

    ls = verbs.add_parser("ls", help="list the backups in a directory, the newest first")
    ls.add_argument(
        "directory",
        nargs="?",
        metavar="DIR",
        default=".",
        help="the directory with the backups (default: the current directory)",
    )
    _add_format_without_quiet(ls)
    ls.set_defaults(run=_list)

    restore = verbs.add_parser(
        "restore",
        help="restore a cluster from a backup onto this machine's empty manager",
        description="Run it as root on a manager with an empty data directory. You become the "
        "only operator. The nodes in the backup receive nothing until you admit them, "
        "and its managers, operators, sign-on, team members, other keys and image "
        "signatures give no access. The command prints how to admit them again. The root "
        "key is replaced. After an error, the manager is still empty.",
    )
    add_files(restore)
    add_opening_key(restore)
    restore.add_argument(
        "--new-unlock-key-file",
        metavar="FILE",
        help="with a recovery key or --new-authorities: write the new unlock key of the cluster to "
        "this new file (0600), best on a removable disk; - is the terminal or a pipe",
    )
    restore.add_switch(
        "--new-authorities",
        help="after a theft, or for an expiring root CA: replace the root CA and every key, and "
        "mark every secret for rotation; each node then needs `strongroom-agent trust`; see "
        "docs/how-to/disasters.md#restore-after-a-theft",
    )
    arguments.add_engine(restore)
    restore.add_argument(
        "--operator",
        default="admin",
        metavar="NAME",
        help="your operator name in the restored cluster (default: admin)",
    )
    restore.add_argument(
        "--context",
        metavar="NAME",
        help="name of the context (saved address and credentials) to create (default: "
        "`default`, or `restored` if that name is taken)",
    )
    arguments.add_admin_socket(restore)
    restore.set_defaults(run=_restore)

    lost.add_arguments(verbs.add_parser("lost", help=lost.HELP, description=lost.DESCRIPTION))

    add_rights_verbs(verbs)
    _add_key_verbs(verbs)


def add_opening_key(parser: arguments.Parser, *, required: bool = False) -> None:
    """Add the flags for the unlock key or recovery key that decrypts a backup."""
    keys = parser.add_mutually_exclusive_group(required=required)
    keys.add_argument(
        "--unlock-key-file",
        metavar="FILE",
        help="decrypt the backup with the unlock key in this file; - is standard input or a prompt",
    )
    keys.add_argument(
        "--recovery-key-file",
        metavar="FILE",
        help="decrypt the backup with the recovery key in this file; - is standard input or a "
        "prompt",
    )


def _add_format_without_quiet(parser: arguments.Parser) -> None:
    arguments.add_format(parser)
    parser.set_defaults(quiet=False)


def _add_key_verbs(verbs: arguments.Verbs) -> None:
    key = verbs.add_parser("key", help="manage recovery keys, which decrypt backups")
    verbs = arguments.Verbs(key, "key_verb")
    create = verbs.add_parser(
        "create",
        help="create a recovery key, which decrypts all later backups",
        description="A recovery key lets you restore a backup when the unlock key is lost. The "
        "key is generated on this machine and shown or written only once. The cluster "
        "receives only the part that encrypts backups. Store the key offline, away "
        "from the backups.",
    )
    create.add_argument(
        "--output",
        metavar="FILE",
        help="write the key to a new file (0600) instead of the terminal; - is a pipe",
    )
    arguments.set_api_handler(create, _create_key)

    ls = verbs.add_parser("ls", help="list the recovery keys")
    arguments.set_api_handler(ls, _list_keys)

    rm = verbs.add_parser(
        "rm",
        help="remove a recovery key",
        description="The root key is replaced too, so the key cannot decrypt later backups or "
        "values. A manager that is down delays that until it is running and unlocked again; "
        "`status --check` fails meanwhile. The key still decrypts earlier backups. If it was "
        "stolen, delete those.",
    )
    rm.add_argument("id", metavar="ID", help="the recovery key's id, from `backup key ls`")
    arguments.set_api_handler(rm, _remove_key)


def add_files(parser: arguments.Parser) -> None:
    """Add the positional argument for a full backup and its increments."""
    parser.add_argument(
        "files",
        nargs="+",
        metavar="FILE",
        help="a full backup, followed by its increments, if any, oldest first; - is standard input",
    )


# --- creating ---


def _create(args: Namespace) -> None:
    from strongroom.cluster.cli.backups.backup_create import create_backup

    head, name, audit_records = create_backup(args)
    shown = {
        **_describe_head(head),
        "file": name,
        "links": audit_records,
        "audit_exports": head.exports,
        "incremental": bool(head.base),
    }
    what = f"{head.records} records, {audit_records} audit records"
    if head.base:
        what = f"{head.records} of {head.listed} records, {audit_records} new audit records"
    if head.exports:
        what += f", {counted(head.exports, 'audit export', separator='')}"
    kind = "increment" if head.base else "backup"
    if name == "-":
        output.note(f"{kind} of {shown['as_of']} written: {what}")
    else:
        output.print_result(
            args, shown, f"{name}: {kind} of {shown['as_of']}, {what}", name=shown.get("file")
        )


# --- verifying and listing ---


def opening_key(args: Namespace) -> OpeningKey | None:
    """Read the key that decrypts a backup, from the file given on the command line.

    Returns None if no key file was given.
    """
    from strongroom.cluster.backup.keys import RecoveryKey, UnlockKey
    from strongroom.cluster.client.credentials import read_credential

    if args.recovery_key_file is not None:
        return RecoveryKey.parse(read_credential(args.recovery_key_file, "recovery key"))
    if args.unlock_key_file is not None:
        return UnlockKey.parse(read_credential(args.unlock_key_file, "unlock key"))
    return None


def _verify(args: Namespace) -> int:
    from strongroom.cluster.cli.backups.backup_input import backup_files, check_standard_input

    check_standard_input(*args.files, args.unlock_key_file, args.recovery_key_file)
    with backup_files(args.files) as paths:
        return _verify_files(args, paths)


_KINDS_FOR_PEOPLE: Final = ("secret", "service", "node", "operator")


def _verify_files(args: Namespace, paths: list[Path]) -> int:
    from strongroom.cluster.backup.keys import opened_by
    from strongroom.cluster.backup.reading import (
        OpenBackup,
        Verification,
        check_files,
        read_covers,
    )

    key = opening_key(args)
    cover = read_covers(paths)[-1]
    shown = {
        **_describe_head(cover.head),
        "opens_with" if output.is_for_people(args) else "opened_by": opened_by(cover.slots),
        "verified": key is not None,
    }
    if key is None:
        check_files(paths)
    else:
        verification = Verification(OpenBackup.open(paths[0], key, *paths[1:]))
        count = cover.head.listed or cover.head.records
        for done in verification.run():
            output.show_progress(f"verified {done} of {count} records and their audit")
        output.clear_progress()
        checkpoint = verification.checkpoint
        shown["contains"] = {**verification.records, "audit-link": verification.audit_record_count}
        if output.is_for_people(args):
            found = ((verification.records.get(kind, 0), kind) for kind in _KINDS_FOR_PEOPLE)
            shown["contains"] = [counted(number, kind) for number, kind in found]
        shown["audit_trimmed_at"] = None if checkpoint is None else _format_time(checkpoint.at)
        if checkpoint is not None:
            shown["audit_exports"] = len(verification.exports)
        if args.format == "json":
            # These lists are too long for the text output.
            shown |= {"nodes": verification.nodes, "operators": verification.operators}
    layouts.print_object(args, shown, name=None)
    if key is None:
        output.warn(
            "the file is complete, but its records were not decrypted; to verify them, pass "
            "--unlock-key-file or --recovery-key-file"
        )
    return output.ExitCode.DONE


def _list(args: Namespace) -> None:
    from strongroom.cluster.backup.listing import list_backups

    rows: list[dict[str, object]] = []
    for listed in list_backups(Path(args.directory)):
        row: dict[str, object] = {"file": listed.path.name, "bytes": listed.size}
        if listed.head is not None:
            row |= _describe_head(listed.head)
            row["continues"] = None if listed.base is None else listed.base.path.name
            if listed.head.without_quorum:
                row["problem"] = "written without a quorum; earlier backups may have newer data"
        if listed.problem:
            row["problem"] = listed.problem
        rows.append(row)
    rows.sort(key=lambda row: str(row.get("as_of", "")), reverse=True)
    layouts.print_rows(
        args, rows, [(heading, methodcaller("get", field)) for heading, field in _FILES]
    )


def _describe_head(head: Head) -> dict[str, object]:
    return {
        "as_of": _format_time(head.at),
        "cluster": head.trust_domain,
        "cluster_id": head.cluster_id,
        "revision": head.revision,
        "records": head.records,
        "release": head.release,
        **({"without_quorum": True} if head.without_quorum else {}),
    }


def _format_time(unix_s: float) -> str:
    from datetime import UTC, datetime

    return datetime.fromtimestamp(unix_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


# --- restoring ---


def _restore(args: Namespace) -> None:
    from strongroom.cluster.client.credentials import reserving_pipe

    has_new_key = args.recovery_key_file is not None or args.new_authorities
    _check_new_key_flag(args, has_new_key=has_new_key)
    with reserving_pipe(args.new_unlock_key_file) as show_key:
        _restore_store(args, show_key)


def _restore_store(args: Namespace, show_key: Callable[[SecretBytes], None]) -> None:
    from contextlib import nullcontext

    from strongroom.cluster.cli.backups.backup_input import backup_files, check_standard_input
    from strongroom.cluster.cli.backups.backup_sending import advise_after_failure, send_backup
    from strongroom.cluster.cli.backups.restore_report import (
        choose_context_name,
        print_restore_report,
    )
    from strongroom.cluster.cli.shared.empty_manager import naming_cluster_first
    from strongroom.cluster.client import admin_socket
    from strongroom.cluster.client.context_files import ContextFiles, read_settings
    from strongroom.cluster.client.credentials import (
        ReservedFile,
        credential_text,
        read_credential,
        read_unlock_key,
        signing_request,
    )
    from strongroom.cluster.client.enrolment import keep
    from strongroom.cluster.protocol.api import admin

    recovery = args.recovery_key_file is not None
    has_new_key = args.new_unlock_key_file is not None
    key_source = args.recovery_key_file or args.unlock_key_file or "-"
    check_standard_input(*args.files, key_source)
    files = ContextFiles(read_settings())
    with naming_cluster_first(args.admin_socket):
        name = choose_context_name(files, args.context)
    if recovery:
        old_key = credential_text(
            read_credential(args.recovery_key_file, "recovery key"), "recovery key"
        )
    else:
        old_key = credential_text(read_unlock_key(args.unlock_key_file), "unlock key")
    unlock_key = old_key
    has_key_file = has_new_key and args.new_unlock_key_file != "-"
    with ReservedFile(args.new_unlock_key_file) if has_key_file else nullcontext() as reserved:
        with backup_files(args.files) as paths:
            send_backup(args.admin_socket, paths, args.engine)
        if has_new_key:
            request = admin.generate_unlock_key(engine=args.engine)
            unlock_key = admin_socket.send(args.admin_socket, request)["unlock_key"]
            keep_key = show_key if reserved is None else reserved.write
            keep_key(SecretBytes(unlock_key.encode()))
    key_pem = files.pending_key(name)
    body = admin.RestoreRequest(
        unlock_key=unlock_key,
        engine=args.engine,
        operator=args.operator,
        csr=signing_request(key_pem),
        recovery_key=old_key if recovery else "",
        old_unlock_key=old_key if has_new_key and not recovery else "",
        new_authorities=args.new_authorities,
    ).without_defaults()
    restored = None
    try:
        for line in admin_socket.lines(args.admin_socket, admin.restore_backup(body=body)):
            if "reply" in line:
                restored = cast("admin.Restored", line)
                keep(files, name, restored["reply"], key_pem)
            else:
                _show_step(line.get("step", ""))
    except BaseException as error:
        if restored is None:
            advise_after_failure(args, name, error)
        raise
    output.clear_progress()
    restored = present(restored, "reply")
    print_restore_report(args, restored, _format_time(restored.get("as_of") or 0.0), name)


def _check_new_key_flag(args: Namespace, *, has_new_key: bool) -> None:
    """Raise InvalidRequest unless `--new-unlock-key-file` suits this restore."""
    from strongroom.cluster.client.credentials import check_key_output

    if has_new_key != (args.new_unlock_key_file is not None):
        flag = "--new-authorities" if args.new_authorities else "--recovery-key-file"
        raise InvalidRequest(
            f"{flag} and --new-unlock-key-file must be used together: the restored cluster then "
            "gets a new unlock key"
        )
    if has_new_key:
        check_key_output(args.new_unlock_key_file, "new unlock key", "--new-unlock-key-file")


def _show_step(step: str) -> None:
    """Print a progress message of a restore.

    A count of copied records overwrites the progress line instead of starting a new line.
    """
    if step.startswith("copied "):
        output.show_progress(step)
    elif step:
        output.say(step)


# --- recovery keys ---


def _create_key(args: Namespace) -> None:
    from strongroom.cluster.backup.keys import RecoveryKey
    from strongroom.cluster.client import credentials
    from strongroom.cluster.host.system import Entropy

    connection = connect(args)

    def check() -> None:
        credentials.check_may_create_key(connection.context.role)
        check_room_for_recovery_key(len(connection.send(api.list_recovery_keys())["recovery_keys"]))

    key = RecoveryKey.generate(Entropy())
    credentials.keep_new_key(args.output, key.text(), "recovery key", check)
    doubt = (
        "destroy the new key if the cluster does not list it; check with `strongroom backup key ls`"
    )
    with credentials.registering_key(args.output, doubt):
        response = connection.send(api.create_recovery_key(body=key.for_cluster()))
    in_file = args.output not in {None, "-"}
    if in_file:
        advice = credentials.advise_moving_key(args.output)
        line = f"recovery key {response.get('id')} is in {args.output}: {advice}"
        output.print_result(args, response, line, name=response.get("id"))
    else:
        output.warn(f"this is recovery key {response.get('id')}; it opens all backups from now on")
    ask_for_backup(args, connection)


def _list_keys(args: Namespace) -> None:
    keys = connect(args).send(api.list_recovery_keys())["recovery_keys"]
    layouts.print_rows(args, keys, _KEYS)


def _remove_key(args: Namespace) -> None:
    connection = connect(args)
    response = connection.send(api.remove_recovery_key(args.id))
    output.print_result(args, response, f"recovery key {args.id} removed", name=response.get("id"))
    report_new_root_key(args, connection)
