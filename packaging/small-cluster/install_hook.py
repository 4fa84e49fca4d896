"""Installs the files of a database hook; `small-cluster hook` runs this script.

    check DESCRIPTION DIRECTORY     prints the secret's name, database host and client package
    install DESCRIPTION DIRECTORY   copies the files, and prints any SQL to create the hook's role

The script runs as root in the manager's image. DESCRIPTION is the hook's TOML configuration file,
and DIRECTORY is the manager's hook directory.

A hook logs in to the database with the password in its `password_file`. For PostgreSQL, this script
generates the password if that file is missing. The password is stored only in DIRECTORY. The
printed SQL contains just its hash.
"""

import os
import sys
import tempfile
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from strongroom.cluster.features.hook_programs.postgresql_statements import make_verifier
from strongroom.cluster.features.hook_programs.server import MANUAL, ONE_ROLE, Server, read_server
from strongroom.cluster.hook.directory import load_description
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.dumps import forbid_dumps
from strongroom.cluster.protocol.errors import ClusterError, HookFailed
from strongroom.cluster.protocol.ids import check_name

Fields = Mapping[str, str]
"""The settings in a hook's TOML configuration file, by name."""

POSTGRESQL: Final = "postgresql-client"
CLIENTS: Final = {"postgresql": POSTGRESQL, ONE_ROLE: POSTGRESQL, "mariadb": "mariadb-client"}
# The comment marks the role as ours: another role's password is never changed.
CREATE_ROLE: Final = """DO $do$ BEGIN
  IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = '{user}'
    AND shobj_description(oid, 'pg_authid') = 'a hook of strongroom, with {file}') THEN
    CREATE ROLE "{user}" LOGIN CREATEROLE;
    COMMENT ON ROLE "{user}" IS 'a hook of strongroom, with {file}';
  END IF;
  ALTER ROLE "{user}" PASSWORD '{verifier}';
  IF (SELECT rolsuper FROM pg_roles WHERE rolname = '{account}') THEN
    ALTER ROLE "{user}" SUPERUSER;
  ELSE
    GRANT "{account}" TO "{user}" WITH ADMIN OPTION;
  END IF;
END $do$;
"""


def read_hook(description: Path) -> tuple[Server, dict[str, bytes], str]:
    """Read the hook's TOML file at `description`, and validate it as a manager would.

    Returns `(server, files, generated)`. `server` has the database server's settings. `files` has
    the content of each file to install, by name. If a password had to be generated, `generated` is
    the name of its file; otherwise it is empty.

    Raises ClusterError and OSError.
    """
    if description.suffix != ".toml":
        raise HookFailed("name a description, such as shop.toml")
    check_name(description.stem)
    files, generated = {description.name: description.read_bytes()}, ""
    with tempfile.TemporaryDirectory() as directory:
        copy = Path(directory, description.name)
        copy.write_bytes(files[description.name])
        fields = load_description(copy).fields
        if "type" not in fields:
            raise HookFailed(f"{description.name} lacks type; see {MANUAL}")
        for field, name in fields.items():
            if not field.endswith("_file") or not name:
                continue
            _check_file_name(field, name)
            source = description.with_name(name)
            may_generate = field == "password_file" and CLIENTS.get(fields["type"]) == POSTGRESQL
            if may_generate and not os.path.lexists(source):
                files[name], generated = Entropy().token(32).hex().encode(), name
            else:
                files[name] = source.read_bytes()
            copy.with_name(name).write_bytes(files[name])
        server = read_server(load_description(copy))
    check_name(server.secret)
    return server, files, generated


def _check_file_name(field: str, name: str) -> None:
    try:
        check_name(name)
    except ClusterError:
        raise HookFailed(f"{field} takes the name of a file beside the description") from None


def plan_files(description: Path, directory: Path) -> tuple[Server, dict[str, bytes], str]:
    """Work out which files to install in `directory` for a hook, without writing any.

    Returns the same three values as `read_hook`. If that function generated a password, an
    installed password for the same server takes precedence. Raises HookFailed if the installation
    would overwrite a hook file that belongs to a different secret.
    """
    server, files, generated = read_hook(description)
    installed = {
        path.name: tomllib.loads(path.read_text("utf-8-sig")) for path in directory.glob("*.toml")
    }
    fields = tomllib.loads(files[description.name].decode("utf-8-sig"))
    is_there = bool(generated) and (directory / generated).exists()
    if is_there and _is_password_for_same_server(generated, fields, installed):
        files[generated] = (directory / generated).read_bytes()
    _refuse_replacing_others(directory, server.secret, files, installed)
    return server, files, generated


def install(description: Path, directory: Path) -> str:
    """Copy a hook's files to `directory`, and return the SQL that creates its database role.

    The SQL is empty unless the hook uses a generated password. Raises ClusterError and OSError.
    """
    server, files, generated = plan_files(description, directory)
    owner = directory.stat()
    for name, content in reversed(files.items()):  # the description last
        partial = directory / ".partial"
        with partial.open("wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        os.chown(partial, owner.st_uid, owner.st_gid)
        partial.replace(directory / name)
    if not generated:
        return ""
    verifier = make_verifier(files[generated].decode().strip(), Entropy().id(), 0)
    return CREATE_ROLE.format(
        user=server.user, account=server.account, file=generated, verifier=verifier
    )


def _list_files(fields: Fields) -> set[str]:
    return {name for field, name in fields.items() if field.endswith("_file")}


def _is_password_for_same_server(
    name: str, fields: Fields, installed: Mapping[str, Fields]
) -> bool:
    """Return whether a new hook can reuse the installed password file called `name`.

    All compose projects share the hook directory, so a file such as `db.password` might belong to
    another database. The file must therefore be in use already, and only as the password for the
    same server address.

    `fields` has the new hook's settings. `installed` has the settings of each existing hook.
    """
    users = [other for other in installed.values() if name in _list_files(other)]
    keys = ("address", "password_file")
    return bool(users) and all(other.get(key) == fields[key] for other in users for key in keys)


def _refuse_replacing_others(
    directory: Path, secret: str, files: Mapping[str, bytes], installed: Mapping[str, Fields]
) -> None:
    for description, fields in installed.items():
        used = {description, *_list_files(fields)} & files.keys()
        taken = sorted(name for name in used if (directory / name).read_bytes() != files[name])
        if taken and fields["secret"] != secret:
            raise HookFailed(
                f"the hook of secret {fields['secret']} has another {' and '.join(taken)}; name "
                "your description and the files in it after your project. If your hook was "
                "installed before, see CHANGELOG.md#separate-two-hooks"
            )


def main(verb: str, description: str, directory: str) -> None:
    """Run the subcommand `verb`, which is `check` or `install`."""
    os.umask(0o077)
    try:
        if verb == "install":
            sys.stdout.write(install(Path(description), Path(directory)))
        else:
            server, _, _ = plan_files(Path(description), Path(directory))
            sys.stdout.write(f"{server.secret} {server.host} {CLIENTS.get(server.type, '')}\n")
    except ClusterError as error:
        sys.exit(f"small-cluster: error: {error.message}")
    except OSError as error:
        sys.exit(f"small-cluster: error: {Path(error.filename or '').name}: {error.strerror}")


if __name__ == "__main__":
    forbid_dumps()
    main(*sys.argv[1:])
