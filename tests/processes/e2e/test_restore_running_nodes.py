"""Restore a backup as documented while a node keeps running; check its files and database
logins."""

import pytest

from tests.harness.clusters.running import SCRIPTS, empty_cluster, wait_until
from tests.harness.documentation.how_to_pages import read_page_commands
from tests.harness.release.releases import NEW, ReleaseCluster, ReleaseShell
from tests.harness.servers.database import write_hook_config
from tests.processes.e2e.database_rotation import on_postgresql, rotate
from tests.processes.e2e.restoring import admit_node, restore, restore_into, run_on_node

pytestmark = pytest.mark.needs_root

PAGE = "backup"
BINARY = bytes(range(256)) + b"\r\n"
TEMPLATE = b'password={{ secret "db-pass" }}\n'


def list_lost_secrets(admin: ReleaseShell) -> dict[str, str]:
    return {row["secret"]: row["outcome"] for row in admin.json("backup", "lost")}


def test_node_keeps_secrets_that_are_missing_from_a_restored_backup() -> None:
    with empty_cluster() as cluster:
        site = ReleaseCluster.initialise(cluster, NEW, NEW)
        admin, agent = site.admin, site.add_agent(NEW)
        for name in ("db-pass", "other", "old-token"):
            cluster.create_secret(name, b"old")
        admin.ok("config", "create", "conf", "--template", "-", stdin=TEMPLATE)
        secrets = ("--secret=source=db-pass,previous", "--secret=other", "--secret=old-token")
        admin.ok("service", "create", "web", *secrets, "--config", "conf")
        admin.ok("backup", "create", "b")
        cluster.rotate("db-pass", b"new")
        cluster.rotate("old-token", b"unwanted")
        cluster.create_secret("data-key", BINARY)
        admin.ok("service", "update", "web", "--secret-add", "data-key")
        admin.ok("config", "create", "late-conf", "--template", "-", stdin=b'{{ secret "other" }}!')
        admin.ok("service", "create", "late", "--secret", "other", "--config", "late-conf")

        def read_files() -> list[bytes | None]:
            in_web = [
                agent.read("web", name) for name in ("db-pass", "conf", "data-key", "old-token")
            ]
            return [*in_web, agent.read("late", "late-conf")]

        newer = [b"new", b"password=new\n", BINARY, b"unwanted", b"old!"]
        lost = {
            "data-key": "not in this store", "late-conf": "not in this store",
            "db-pass": "must be rotated", "old-token": "must be rotated", "other": "not assigned",
        }  # fmt: skip
        for life in ("first", "second"):
            admin = restore(site, site.admin.home / "b", life)
            wait_until(
                lambda admin=admin: list_lost_secrets(admin), "it is listed before admission"
            )
            assert list_lost_secrets(admin) == lost
            assert admin.json("status")["nodes"]["ready"] == 0
            admit_node(admin)
            admin.ok("secret", "rotate", "other", "-", stdin=life.encode())
            assert agent.read("web", "other") == life.encode(), "the other files follow the store"
            assert read_files() == newer
            lost["other"] = "must be rotated"
            agent.kill()
            agent.start()
        assert agent.read("web", "db-pass.previous") == b"old"
        (task,) = admin.json("service", "ps", "web")
        mounted = {
            reference["source"]: reference["version_mounted"] for reference in task["references"]
        }
        assert mounted["db-pass"] is None
        assert mounted["conf"] == 1
        assert "data-key 1 on n1" in admin.run("status").stdout

        export = ("export", "--run-dir", str(agent.run_dir))
        to_file = f"{SCRIPTS}/strongroom-agent {' '.join(export)} web data-key > copy"
        assert admin.run_program("sh", "-c", to_file).code == 2
        assert (admin.home / "copy").read_bytes() == b""
        for command in (
            *read_page_commands(f"{PAGE}#store-a-value-again"),
            *read_page_commands(f"{PAGE}#replace-or-discard-it"),
        ):
            run_on_node(admin, agent, command)
        text_of_template = "strongroom-agent export late late-conf"
        for command in (
            f"{text_of_template} | strongroom config create late-conf --template -",
            "strongroom service create late --secret other --config late-conf",
            "strongroom service create witness --secret data-key --secret db-pass",
        ):
            run_on_node(admin, agent, command)
        wait_until(
            lambda: read_files() == [*newer[:3], b"old", b"second!"],
            "the store's files are in place",
        )
        assert [agent.read("witness", name) for name in ("data-key", "db-pass")] == [BINARY, b"new"]
        assert "old-token" in admin.ok("node", "exposure", "n1")
        assert admin.json("audit", "verify")["whole"]
        assert list_lost_secrets(admin) == {}


def test_outdated_secret_from_a_backup_is_not_delivered_to_a_node_without_admin_consent() -> None:
    """If a secret was rotated after the backup was made, a restore must not silently put its old
    value back on nodes. That applies even to a node that has meanwhile erased the newer value,
    because it was out of contact with the managers for too long.
    """
    with empty_cluster() as cluster:
        site = ReleaseCluster.initialise(cluster, NEW, NEW)
        admin, agent = site.admin, site.add_agent(NEW)
        for name in ("db-pass", "token", "other"):
            cluster.create_secret(name, b"old")
        admin.ok("config", "create", "conf", "--template", "-", stdin=TEMPLATE)
        leased = "--secret=source={},on-lease-loss=wipe".format
        admin.ok("service", "create", "web", leased("db-pass"), leased("other"), "--config=conf")
        admin.ok("service", "create", "job", leased("token"))
        admin.ok("backup", "create", "b")
        cluster.rotate("db-pass", b"new")
        cluster.rotate("token", b"new")

        def read_files() -> list[bytes | None]:
            in_web = [agent.read("web", name) for name in ("db-pass", "conf", "other")]
            return [*in_web, agent.read("job", "token")]

        wait_until(
            lambda: read_files() == [b"new", b"password=new\n", b"old", b"new"], "it is rotated"
        )
        agent.stop()
        admin = restore(site, admin.home / "b", "restored")
        (agent.run_dir / "lease.json").unlink()  # ends every lease
        agent.start()
        wait_until(lambda: read_files() == [None] * 4, "the files are wiped")
        agent.stop()
        agent.start()
        wait_until(lambda: list_lost_secrets(admin), "it is listed before admission")
        new = admin.ok("backup", "lost", "--new")
        assert "other:1" in new
        assert "db-pass" not in new
        admit_node(admin)
        wait_until(lambda: agent.read("web", "other"), "what the backup has is back")
        assert read_files() == [None, None, b"old", None]
        assert (agent.mount("web") / "..data/..incomplete").exists()
        assert list_lost_secrets(admin) == dict.fromkeys(("db-pass", "token"), "must be rotated")
        agent.kill()
        agent.start()
        admin.ok("secret", "rotate", "db-pass", "-", stdin=b"third")
        assert read_files() == [b"third", b"password=third\n", b"old", None]
        admin.ok("backup", "lost", "--discard", "token")
        wait_until(lambda: agent.read("job", "token") == b"old", "the backup's value is back")
        assert list_lost_secrets(admin) == {}


def test_restore_does_not_automatically_revoke_database_roles_created_after_the_backup():
    """A password rotation after the backup created a database role that the restored cluster has no
    record of. The restore may be only a drill, with the original cluster still using that role, so
    revoking it automatically could lock a live application out.
    """
    with on_postgresql() as (fields, admits), empty_cluster() as cluster:
        write_hook_config(cluster.base / "hooks", type="postgresql", user="strongroom", **fields)
        cluster.manager_flags = ("--hook-directory", str(cluster.base / "hooks"))
        site = ReleaseCluster.initialise(cluster, NEW, NEW)
        agent, backup = site.add_agent(NEW), site.admin.home / "b"
        cluster.create_secret("db-password", b"known-to-nobody-so-far-0123456789")
        cluster.create_service("web", 20_003, "db-password")
        cluster.ok(
            "PUT", "/v1/secrets/db-password/schedule", {"generator": "password", "hook": "db"}
        )
        rotate(cluster)
        site.admin.ok("backup", "create", "b")
        rotate(cluster)
        file = agent.mount("web") / "db-password"
        lost = file.read_text()
        role = f"web_{lost[:8]}"

        beside = cluster.add_manager()
        drill = restore_into(site, str(beside.admin_socket), backup, "drill")
        drill.ok("node", "rm", "n1")
        drill.ok("secret", "rotate", "db-password", "--generate", "--detach")
        assert role in drill.ok("backup", "lost")
        assert "running cluster" in drill.refused(1, "backup", "lost", "--revoke", role)
        assert drill.json("secret", "rotation", "db-password")["rotation"]["step"] == "generate"
        assert admits(lost)
        beside.kill()

        admin = restore(site, backup, "restored")
        admit_node(admin)
        assert "rotate it" in admin.refused(1, "backup", "lost", "--revoke", role)
        assert file.read_text() == lost
        admin.ok("backup", "lost", "--rotate")
        wait_until(
            lambda: admin.json("secret", "rotation", "db-password")["rotation"]["done"],
            "it is rotated",
        )
        assert list_lost_secrets(admin) == {"db-password": "must be revoked"}
        status = admin.run("status").stdout
        assert "replaced but not revoked: db-password" in status
        assert role in status
        new = file.read_text()
        assert new != lost
        assert admits(new) is True
        assert admits(lost) is True
        admin.refused(1, "backup", "lost", "--revoke", f"web_{new[:8]}")
        for command in read_page_commands(f"{PAGE}#revoke-lost-credentials"):
            assert role in run_on_node(admin, agent, command.replace("ROLE", role))
        assert admits(new) is True
        assert admits(lost) is False
        assert list_lost_secrets(admin) == {}
        assert role not in admin.run("status").stdout
        (resume,) = read_page_commands(f"{PAGE}#what-waits")
        wait_until(
            lambda: "paused" not in admin.run("backup", "lost").stderr, "the pause has ended"
        )
        assert "were not paused" in run_on_node(admin, agent, resume)
