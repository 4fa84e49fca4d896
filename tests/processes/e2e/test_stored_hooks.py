"""`hook add` stores a database's hook in the cluster: on no manager's disk, and in every backup."""

import base64
import shutil
import threading

import pytest

from strongroom.cluster.protocol.finding_codes import Code
from tests.harness.clusters.command_line import CommandLine, open_admin_shell
from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.documentation.advice import Advice
from tests.harness.servers.database import HOOK_PASSWORD, write_hook_config
from tests.harness.servers.postgresql import run_postgresql
from tests.processes.e2e.restoring import admit_node

PASSWORD = HOOK_PASSWORD.encode()
WITHOUT_PSQL = 'mount --bind /dev/null "$(command -v psql)" && exec "$@"'


@pytest.fixture
def server():
    with run_postgresql() as running:
        running.query("CREATE ROLE web; CREATE ROLE strongroom LOGIN CREATEROLE")
        running.query("GRANT web TO strongroom WITH ADMIN OPTION")
        set_password(running, HOOK_PASSWORD)
        yield running


def set_password(server, password):
    quoted = password.replace("'", "''")
    server.query(f"ALTER ROLE strongroom PASSWORD '{quoted}'")


def list_fields(server):
    address = f"127.0.0.1:{server.port}"
    return {"type": "postgresql", "address": address, "user": "strongroom", "account": "web"}


def describe_hook(shell, server):
    fields = {**list_fields(server), "secret": "db-password", "password_file": "-"}
    (shell.home / "db.toml").write_text("".join(f'{k} = "{v}"\n' for k, v in fields.items()))


def add_hook(shell, server, manager, password=PASSWORD):
    describe_hook(shell, server)
    socket = str(manager.admin_socket)
    return shell.run("hook", "add", "db.toml", "--admin-socket", socket, stdin=password + b"\n")


def admits(server, value):
    return server.admits(f"web_{value[:8]}", value[8:])


def find_password(directory):
    """Return the files below `directory` that have the hook's password in a common encoding."""
    forms = [PASSWORD, PASSWORD.hex().encode(), base64.b64encode(PASSWORD)[:-4], b"4dm1n: of"]
    files = [path for path in directory.rglob("*") if path.is_file()]
    assert files
    return [path for path in files if any(form in path.read_bytes() for form in forms)]


def restore(cluster, manager, backup, *flags):
    """Restore `backup` on an empty manager, and return its admin's shell."""
    shell = CommandLine(cluster.base / "restored")
    shell.ok(
        "backup", "restore", str(backup), "--engine", cluster.engine, *flags,
        "--admin-socket", str(manager.admin_socket), "--unlock-key-file", "-",
        stdin=cluster.unlock_key.encode(),
    )  # fmt: skip
    return shell


@pytest.mark.needs_root
@pytest.mark.threat("T-246")
def test_hook_added_at_one_manager_survives_the_leader_and_a_restore(server):
    with empty_cluster("etcd") as cluster:
        agent, admin = cluster.initialise(3).add_agent(), open_admin_shell(cluster)
        added = add_hook(admin, server, cluster.managers[1])
        assert added.code == 0
        assert added.stdout.startswith("hook db is stored, and works on m2, m1, m3\n")
        admin.ok("secret", "create", "db-password", "--generate", "password", "--hook", "db")
        admin.ok("secret", "update", "db-password", "--overlap", "2s")
        admin.ok("service", "create", "web", "--secret", "db-password")
        file = agent.mount("web") / "db-password"
        first, stopped, logins = file.read_text(), threading.Event(), []

        def log_in_repeatedly():
            while not stopped.wait(0.05):
                logins.append(admits(server, file.read_text()))

        def fetch_rotation():
            return admin.json("secret", "rotation", "db-password")["rotation"]

        application = threading.Thread(target=log_in_repeatedly)
        application.start()
        try:
            leader = cluster.leader()
            with server.session("admin", "") as ask:
                # Logins go on, but the hook waits in the middle of `prepare`.
                ask("BEGIN; LOCK pg_auth_members IN EXCLUSIVE MODE; SELECT 1")
                admin.ok("secret", "rotate", "db-password", "--generate", "--detach")
                waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted"
                wait_until(lambda: server.query(waiting) != "0", "the hook waits")
                leader.kill()
            wait_until(lambda: fetch_rotation()["done"], "the rotation ends", timeout_s=90)
        finally:
            stopped.set()
            application.join()
        assert fetch_rotation()["step"] == "done"
        assert len(logins) > 2
        assert all(logins)
        assert admits(server, file.read_text())
        assert not admits(server, first)

        # A manager that is down does not stop a change of the hook.
        survivor = next(manager for manager in cluster.managers if manager.running)
        again = add_hook(admin, server, survivor)
        assert again.code == 0
        assert f"not tested on {leader.name}" in again.stderr

        admin.ok("backup", "create", "saved")
        assert find_password(cluster.base) == []
        for manager in cluster.managers:
            if manager.running:
                manager.kill()
            shutil.rmtree(manager.base / "data")
        survivor.start()
        restored, second = restore(cluster, survivor, admin.home / "saved"), file.read_text()
        restored.ok("secret", "rotate", "db-password", "--generate", "--detach")
        assert restored.json("secret", "rotation", "db-password")["rotation"]["step"] == "generate"
        admit_node(restored)
        wait_until(lambda: not admits(server, second), "the old password is revoked", timeout_s=90)
        assert admits(server, file.read_text())


@pytest.mark.needs_root
def test_hook_is_not_stored_unless_it_works_on_every_manager(server):
    with empty_cluster("etcd") as cluster:
        first, admin = cluster.initialise().managers[0], open_admin_shell(cluster)
        wrong = add_hook(admin, server, first, b"wrong")
        assert wrong.code == 1
        assert "password authentication failed" in wrong.stderr

        path = admin.home / "db.toml"
        path.write_text(path.read_text().replace('"-"', '"misspelt"'))
        add = "hook", "add", "db.toml", "--admin-socket", str(first.admin_socket)
        assert "password_file cannot be read" in admin.refused(1, *add)

        second = cluster.add_manager()
        second.stop()
        second.argv = ["unshare", "--mount", "sh", "-c", WITHOUT_PSQL, "-", *second.argv]
        second.start()
        cluster.join_manager(second)
        lacking = add_hook(admin, server, first)
        assert lacking.code == 1
        assert "m2: this manager has no program psql" in lacking.stderr
        assert "postgresql-client" in lacking.stderr
        assert admin.json("hook", "ls") == []
        attempts = wait_until(lambda: admin.ok("audit", "query", "--action", "hook.add"), "a log")
        assert "REFUSED" in attempts
        assert "allowed" not in attempts


def test_stored_hook_takes_over_from_files_which_status_names_until_they_are_gone(server):
    with empty_cluster("etcd") as cluster:
        first, admin = cluster.initialise().managers[0], open_admin_shell(cluster)
        directory = cluster.base / "hooks"
        write_hook_config(directory, **list_fields(server))
        cluster.manager_flags = ("--hook-directory", str(directory))
        cluster.join_manager(cluster.add_manager())

        # The manager that responds has no such directory.
        advice = Advice(admin, Code.HOOK_PASSWORD_ON_DISK, first)
        local = ("status", "--admin-socket", str(first.admin_socket))
        wait_until(lambda: f"{directory}/db.password on m2" in admin.run(*local).stdout, "named")
        set_password(server, "a new one")
        describe_hook(admin, server)
        advice.follow(b"a new one")
        admin.ok("hook", "test", "db")  # m2 would fail with its file
        erase, add_again = Advice(admin, Code.HOOK_PASSWORD_ON_DISK).commands
        assert add_again == "strongroom hook add db.toml"
        assert admin.run_program("sh", "-c", erase).code == 0
        advice.wait_until_gone()
        assert find_password(directory) == []


@pytest.mark.threat("T-247")
def test_after_a_theft_a_stored_hook_waits_for_a_new_password(server):
    with empty_cluster() as cluster:
        manager, admin = cluster.initialise().managers[0], open_admin_shell(cluster)
        assert add_hook(admin, server, manager).code == 0
        admin.ok("secret", "create", "db-password", "--generate", "password", "--hook", "db")
        admin.ok("backup", "create", "saved")
        roles = (
            "SELECT string_agg(rolname, ' ') FROM pg_roles WHERE rolname ~ '^web_' AND rolcanlogin"
        )
        stolen = server.query(roles)
        manager.kill()
        new = cluster.add_manager()
        flags = "--new-authorities", "--new-unlock-key-file", "new.key"
        restored = restore(cluster, new, admin.home / "saved", *flags)
        restored.ok("backup", "lost", "--resume")
        start = len(server.log)
        rotate = "secret", "rotate", "db-password", "--generate", "--timeout", "1s"
        assert "strongroom hook add" in restored.refused(4, *rotate)
        assert "after a theft" in restored.refused(1, "hook", "test", "db")
        advice = Advice(restored, Code.HOOK_WAITS, new)
        same = add_hook(restored, server, new)
        assert same.code == 1
        assert "has this password too" in same.stderr
        assert "strongroom" not in server.log[start:]

        set_password(server, "a new one")
        advice.follow(b"a new one")
        advice.wait_until_gone()
        wait_until(lambda: stolen not in server.query(roles), "the stolen password is revoked")
        assert server.query(roles)
