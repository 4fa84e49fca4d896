"""An agent of one release works with a manager of another release."""

import stat
import subprocess
from pathlib import Path

import pytest
from cryptography import x509

from strongroom.cluster.protocol import notices
from tests.harness.clusters.running import AgentProcess, wait_until
from tests.harness.release.releases import MIXED, Release, ReleaseCluster
from tests.processes.release.fixtures import ClusterFactory

pytestmark = [pytest.mark.needs_root, pytest.mark.parametrize(("manager", "agent"), MIXED, ids=str)]

UID = 23_201


def test_secret_is_delivered_and_rotated_across_releases(
    filled_cluster: ClusterFactory, manager: Release, agent: Release
) -> None:
    """During an upgrade, an agent and its manager may run different releases. The agent's `exec`,
    `ls` and `get` commands and a service's on-change command must still work, and rotations must
    arrive after the manager restarts.
    """
    site, _ = filled_cluster(manager, agent)
    admin, (node,) = site.admin, site.cluster.agents
    note = _create_shared_directory(site.cluster.base / "noted") / "note"
    script = (
        f"/usr/bin/id -u > {note}.new; /bin/cat /run/secrets/credential >> {note}.new; "
        f"/bin/mv {note}.new {note}"
    )
    admin.ok("secret", "create", "credential", "-", stdin=b"one")
    admin.ok(
        "service", "create", "served", "--secret", "credential",
        "--uid", str(UID), "--gid", str(UID),
        *(f"--on-change-command={word}" for word in ("/bin/sh", "-c", script)),
    )  # fmt: skip
    assert node.read("served", "credential") == b"one"

    command = ("/usr/bin/python3", "-I", str(_build_zipapp(site, agent)))
    assert _run_as_service(node, "/bin/cat", "/run/secrets/credential") == b"one"
    assert _run_as_service(node, "/usr/bin/id", "-u") == f"{UID}\n".encode()
    assert _run_as_service(node, *command, "ls", "-q") == b"credential\n"
    assert _run_as_service(node, *command, "get", "credential") == b"one"

    output = admin.ok("secret", "rotate", "credential", "-", stdin=b"two")
    assert output.startswith("version 2 on 1 of 1 node")
    assert node.read("served", "credential") == b"two"
    wait_until(lambda: note.exists() and note.read_bytes() == b"%d\ntwo" % UID, "its command ran")

    (managing,) = site.cluster.managers
    managing.kill()
    assert node.read("served", "credential") == b"two"
    site.start(managing, manager)
    wait_until(lambda: site.node("n1")["state"] == "ready", "the agent is back")
    admin.ok("secret", "rotate", "credential", "-", "--timeout", "60s", stdin=b"three")
    assert node.read("served", "credential") == b"three"


def _create_shared_directory(path: Path) -> Path:
    path.mkdir()
    path.chmod(0o777 | stat.S_ISVTX)
    return path


def _build_zipapp(site: ReleaseCluster, release: Release) -> Path:
    """Build the release's `strongroom-agent.pyz`, and return its path."""
    archive = site.cluster.base / "strongroom-agent.pyz"
    build = [release.program("python"), "-I", "-m", "strongroom.agent.cli.zipapp", str(archive)]
    subprocess.run(build, check=True)
    archive.chmod(0o755)
    return archive


def _run_as_service(node: AgentProcess, *words: str) -> bytes:
    """Run a command on `node` as the service named `served`, and return its standard output."""
    done = subprocess.run(
        [node.argv[0], "exec", "--service", "served", "--run-dir", str(node.run_dir), "--", *words],
        capture_output=True, env=node.env, timeout=60, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done
    return done.stdout


def test_rotating_a_secret_rerenders_the_template_that_uses_it(
    filled_cluster: ClusterFactory, manager: Release, agent: Release
) -> None:
    site, _ = filled_cluster(manager, agent)
    (node,) = site.cluster.agents
    assert node.read("blue-web", "blue-conf") == b'password = "it is \\"blue\\""\n'
    site.admin.ok("--context", "alice", "secret", "rotate", "blue-db", "-", stdin=b"a\\b")
    assert node.read("blue-web", "blue-conf") == b'password = "a\\\\b"\n'


def test_node_and_signed_image_restrictions_on_secrets_are_enforced_across_releases(
    filled_cluster: ClusterFactory, manager: Release, agent: Release
) -> None:
    site, _ = filled_cluster(manager, agent)
    (node,) = site.cluster.agents
    rendered = b'A="it\'s confined"\n'
    assert node.read("confined", "confined.toml") == rendered
    assert node.read("signed", "for-signed") is None, "this agent checks no images"
    site.admin.ok("secret", "update", "confined", "--confine", "node.labels.env==prod", "--yes")
    wait_until(lambda: node.read("confined", "confined.toml") is None, "the file is removed")
    site.admin.ok("node", "update", "n1", "--label-add", "env=prod")
    wait_until(lambda: node.read("confined", "confined.toml") == rendered, "the file is back")


def test_rotation_restarts_a_program_with_the_new_secret_value_in_its_environment(
    filled_cluster: ClusterFactory, manager: Release, agent: Release
) -> None:
    """The agent reports to the manager that it has restarted the program. If the two run different
    releases, that report must still be understood, or `service ps` would keep showing an error.
    """
    site, _ = filled_cluster(manager, agent)
    (node,) = site.cluster.agents
    assert node.read("account", "account.conf") == b"YWRh"
    note = _create_shared_directory(site.cluster.base / "restarted") / "note"
    argv = [
        node.argv[0], "exec", "--service", "store", "--run-dir", str(node.run_dir),
        "--secrets-as-env", "--restart-on-change",
        "--", "/bin/sh", "-c", f"echo $DB_PASSWORD >> {note}; exec /bin/sleep 600",
    ]  # fmt: skip
    with subprocess.Popen(argv, env=node.env) as program:
        try:
            wait_until(lambda: note.exists() and note.read_text() == "first\n", "it has started")
            site.admin.ok("secret", "rotate", "store-db-password", "-", stdin=b"second")
            wait_until(lambda: note.read_text() == "first\nsecond\n", "it has restarted")
            wait_until(
                lambda: not site.admin.json("service", "ps", "store")[0]["error"], "nothing is owed"
            )
        finally:
            program.terminate()


def test_failed_restart_is_reported_across_releases(
    filled_cluster: ClusterFactory, manager: Release, agent: Release
) -> None:
    site, _ = filled_cluster(manager, agent)
    admin, (node,) = site.admin, site.cluster.agents
    admin.ok("secret", "create", "picky", "-", stdin=b"good")
    admin.ok("service", "create", "picky", "--secret", "picky")
    note = _create_shared_directory(site.cluster.base / "picky") / "note"
    argv = [
        node.argv[0], "exec", "--service", "picky", "--run-dir", str(node.run_dir),
        "--restart-on-change", "--", "/bin/sh", "-c",
        f"/bin/grep good /run/secrets/picky > {note} && exec /bin/sleep 600",
    ]  # fmt: skip
    with subprocess.Popen(argv, env=node.env) as program:
        try:
            wait_until(lambda: note.exists() and note.read_text(), "it has started")
            admin.ok("secret", "rotate", "picky", "-", "--detach", stdin=b"bad")
            wait_until(
                lambda: notices.RESTART_FAILED in admin.json("service", "ps", "picky")[0]["error"],
                "the manager knows of the failure",
            )
        finally:
            program.terminate()


def test_service_gets_its_certificate_across_releases(
    filled_cluster: ClusterFactory, manager: Release, agent: Release
) -> None:
    site, _ = filled_cluster(manager, agent)
    (node,) = site.cluster.agents
    site.admin.ok("service", "create", "certified", "--certificate")
    leaf, issuer, *_ = x509.load_pem_x509_certificates(node.read("certified", "tls.crt"))
    leaf.verify_directly_issued_by(issuer)
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    (identity,) = names.get_values_for_type(x509.UniformResourceIdentifier)
    assert identity.endswith("/certified")


def test_leased_file_is_wiped_without_a_manager_and_returns_with_it(
    filled_cluster: ClusterFactory, manager: Release, agent: Release
) -> None:
    """The story has taken longer than the file's lease, so the lease has been renewed."""
    site, _ = filled_cluster(manager, agent)
    (managing,), (node,) = site.cluster.managers, site.cluster.agents
    assert node.read("leased", "leased") == b"leased"
    managing.stop()
    try:
        wait_until(lambda: node.read("leased", "leased") is None, "the lease has ended", 45)
        assert node.read("web", "db-password") is not None
    finally:
        site.start(managing, manager)
    wait_until(lambda: node.read("leased", "leased") == b"leased", "the file is back")
