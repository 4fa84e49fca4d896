"""The steps of hooks.sh that need Python. They run in the manager's image.

    check FILE               prints the secret, the database's host, the hook's type, and whether
                             a password must be generated
    role FILE                prints whether the hook's login is stored and a new password, and then
                             the SQL that creates the role; reads `hook ls --format json`
    copy FILE DIRECTORY NAME prints the description, with NAME as its password_file
    move DIRECTORY           stores the hooks of a hook directory, and erases their files

FILE is a hook's description. A password is generated for PostgreSQL if its `password_file` does not
exist. The SQL has only the password's hash.
"""

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

from strongroom.cluster.client.defaults import DEFAULT_ADMIN_SOCKET
from strongroom.cluster.features.hook_programs.postgresql_statements import make_verifier
from strongroom.cluster.features.hook_programs.server import MANUAL, Server, read_server
from strongroom.cluster.hook.description import STORED, Description, list_files, parse_fields
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.dumps import forbid_dumps
from strongroom.cluster.protocol.errors import ClusterError, HookFailed
from strongroom.cluster.protocol.ids import check_name

PASSWORD: Final = "password_file"  # noqa: S105  # a field's name
NO_FILE: Final = ("-", STORED)
# The comment marks the role as ours: another role's password is never changed. The first statement
# prints t if the role gets the new password.
CREATE_ROLE: Final = """\
SELECT {is_alone} OR NOT EXISTS (SELECT FROM pg_roles WHERE rolname = '{user}');
DO $do$ BEGIN
  IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = '{user}'
    AND shobj_description(oid, 'pg_authid') = 'a hook of strongroom, with {file}') THEN
    CREATE ROLE "{user}" LOGIN CREATEROLE PASSWORD '{verifier}';
    COMMENT ON ROLE "{user}" IS 'a hook of strongroom, with {file}';
  ELSIF {is_alone} THEN
    ALTER ROLE "{user}" PASSWORD '{verifier}';
  END IF;
  IF (SELECT rolsuper FROM pg_roles WHERE rolname = '{account}') THEN
    ALTER ROLE "{user}" SUPERUSER;
  ELSE
    GRANT "{account}" TO "{user}" WITH ADMIN OPTION;
  END IF;
END $do$;
"""


def read_fields(path: Path) -> dict[str, str]:
    """Parse a description. Raises ClusterError and OSError."""
    return parse_fields(path.read_bytes(), path.name)


def read_hook(path: Path) -> Server:
    """Validate a description as a manager would. Raises ClusterError and OSError."""
    if path.suffix != ".toml":
        raise HookFailed("name a description, such as shop.toml")
    check_name(path.stem)
    fields = read_fields(path)
    if "type" not in fields:
        raise HookFailed(f"{path.name} lacks type; see {MANUAL}")
    for field, name in list_files(fields).items():
        try:
            if field != PASSWORD or name not in NO_FILE:
                check_name(name)
        except ClusterError:
            raise HookFailed(f"{field} takes the name of a file beside the description") from None

    def read(field: str) -> bytes:  # `hook add` finds the password
        return b"any" if field == PASSWORD else path.with_name(fields[field]).read_bytes()

    server = read_server(Description(path.name, fields, read))
    check_name(server.secret)
    return server


def check(path: Path) -> str:
    """Return what `small-cluster hook` must know before it restarts the manager."""
    server, file = read_hook(path), read_fields(path).get(PASSWORD, "-")
    generates = server.type.startswith("postgresql") and file not in NO_FILE
    generates = generates and not path.with_name(file).exists()
    return f"{server.secret} {server.host} {server.type} {json.dumps(generates)}\n"


def role(path: Path) -> str:
    """Return a new password, and the SQL for the hook's role.

    A role that another hook uses too keeps its password, so that the other hook goes on working.
    """
    server, fields = read_hook(path), read_fields(path)
    with_login = {
        hook["name"]
        for hook in json.load(sys.stdin)
        if "stored" in hook
        and not hook["problem"]
        and hook["stored"]["user"] == server.user
        and hook["stored"]["address"].partition(":")[0] == server.host
    }
    password = Entropy().token(32).hex()
    statements = CREATE_ROLE.format(
        user=server.user,
        account=server.account,
        file=fields[PASSWORD],
        verifier=make_verifier(password, Entropy().id(), 0),
        is_alone=with_login <= {path.stem},
    )
    return f"{json.dumps(bool(with_login))} {password}\n{statements}"


def copy(path: Path, directory: Path, password_file: Path) -> str:
    """Return a description with another `password_file`, whose other files are in `directory`."""
    fields = read_fields(path)
    fields |= {field: str(directory / name) for field, name in list_files(fields).items()}
    fields[PASSWORD] = str(password_file)
    return "".join(f"{k} = {json.dumps(v, ensure_ascii=False)}\n" for k, v in fields.items())


def move(directory: Path) -> str:
    """Store each hook of `directory` without a test, because its database may be stopped.

    A file is erased only when every hook that names it is stored. A hook that is stored already is
    newer than its files. Raises HookFailed if a hook is left.
    """
    listed = subprocess.check_output(_hook_command("ls", "--format", "json"))  # noqa: S603
    stored = {hook["name"] for hook in json.loads(listed) if "stored" in hook}
    needed, errors = set(), []
    for path in sorted(directory.glob("*.toml")):
        if path.stem in stored:
            continue
        files = {path.name, *list_files(read_fields(path)).values()}
        command = _hook_command("add", str(path), "--untested")
        added = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603
        if added.returncode:
            needed |= files
            errors.append(f"{path.name}: {added.stderr.strip()}")
    for path in directory.iterdir():
        if path.name not in needed:
            subprocess.run(["shred", "-n", "1", "-u", path], check=True)  # noqa: S603, S607
    if errors:
        raise HookFailed("; ".join(errors))
    return ""


def _hook_command(*words: str) -> list[str]:
    return ["strongroom", "hook", *words, "--admin-socket", DEFAULT_ADMIN_SOCKET]


STEPS: Final[dict[str, Callable[..., str]]] = {
    step.__name__: step for step in (check, role, copy, move)
}


def main(step: str, *paths: str) -> None:
    """Run one of `STEPS`, and print its result."""
    try:
        sys.stdout.write(STEPS[step](*map(Path, paths)))
    except ClusterError as error:
        sys.exit(f"small-cluster: error: {error.message}")
    except OSError as error:
        sys.exit(f"small-cluster: error: {Path(error.filename or '').name}: {error.strerror}")


if __name__ == "__main__":
    forbid_dumps()
    main(*sys.argv[1:])
