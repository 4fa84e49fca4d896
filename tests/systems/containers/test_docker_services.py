"""`docker service` commands of the unmodified Docker CLI change the files on the nodes."""

import json
import stat
import subprocess

import pytest

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import running_cluster, wait_until
from tests.harness.containers.machine import DOCKER

RED = {"team": "red"}


class Operator:
    """A newly enrolled operator who manages the cluster with the `docker` CLI. Calling the object
    runs a Docker command with the credentials from `strongroom context export --docker`.
    """

    def __init__(self, cluster, name, **rights):
        self.shell = CommandLine(cluster.base / name)
        token = cluster.ok("POST", "/v1/operators", {"name": name, **rights})["token"]
        self.shell.ok(
            "operator", "enrol", "--manager", cluster.managers[0].join, stdin=token.encode()
        )
        self.shell.ok("context", "export", "--docker", "bundle")

    def __call__(self, words, code=0):
        done = subprocess.run(
            ["sh", "-ec", f". ./bundle/env.sh; exec {DOCKER} {words}"], env=self.shell.env,
            cwd=self.shell.home, text=True, capture_output=True, timeout=60, check=False,
        )  # fmt: skip
        assert done.returncode == code, done
        return (done.stdout + done.stderr).strip()


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(agents=2) as made:
        for name in ("old", "new", "pinned"):
            made.ok("POST", f"/v1/secrets?name={name}&label=team=red", f"{name}\r\n".encode())
        made.ok("POST", "/v1/configs?name=site&label=team=red", b"site")
        yield made


@pytest.fixture(scope="module")
def admin(cluster):
    return Operator(cluster, "ada", role="admin")


@pytest.fixture(scope="module")
def deployer(cluster):
    return Operator(cluster, "dev", role="deployer", labels=RED)


def read_files(cluster, service, target):
    return [agent.read(service, target) for agent in cluster.agents]


def fetch_spec(cluster, service):
    return cluster.ok("GET", f"/v1/services/{service}")["spec"]


def test_deployer_can_update_scale_roll_back_and_remove_a_service(cluster, deployer):
    """An operator with the deployer role makes all these changes with `docker service` commands.
    Without `--detach`, an update must return only once the nodes have the new secret files, so the
    test reads them without waiting.
    """
    cluster.create_service("web", 24_401, "old", labels=RED, constraints=["node.name==n1"])
    deployer("service update --secret-rm old --secret-add source=new,target=old web")
    assert read_files(cluster, "web", "old") == [b"new\r\n", None]
    deployer("service update --detach --label-add team=red web")  # no change, so no new spec
    deployer("service rollback web")
    assert read_files(cluster, "web", "old") == [b"old\r\n", None]
    audit = cluster.ok("GET", "/v1/audit?resource=secret/new&caller=operator/dev")
    assert [entry["detail"] for entry in audit["entries"]] == [
        "attached: secret/new; detached: secret/old",
        "attached: secret/old; detached: secret/new",
    ]

    assert "for a node" in deployer("service scale web=2", code=1)
    deployer("service update --constraint-rm node.name==n1 --config-add site --label-add a=b web")
    assert read_files(cluster, "web", "site") == [b"site", b"site"]
    assert fetch_spec(cluster, "web")["labels"] == {**RED, "a": "b"}
    assert deployer("service ps --format '{{.Name}} {{.Node}}' web") == "web.1 n1\nweb.2 n2"

    deployer("service update -d --secret-add source=new,target=/run/secrets/key,mode=0400 web")
    wait_until(lambda: read_files(cluster, "web", "key") == [b"new\r\n"] * 2, "the file arrives")
    for target, mode in (("key", 0o400), ("site", 0o440)):
        found = (cluster.agents[0].mount("web") / target).stat()
        assert found.st_uid == 24_401
        assert found.st_gid == 24_401
        assert stat.S_IMODE(found.st_mode) == mode
    deployer("service update --rollback -d web")
    wait_until(lambda: read_files(cluster, "web", "key") == [None, None], "the file goes")
    deployer("service scale web=0")
    wait_until(lambda: read_files(cluster, "web", "old") == [None, None], "no node has it")
    deployer("service update --replicas 2 --config-rm site web")
    assert read_files(cluster, "web", "old") == [b"old\r\n"] * 2
    assert read_files(cluster, "web", "site") == [None] * 2
    deployer("service rm web")
    wait_until(lambda: read_files(cluster, "web", "old") == [None, None], "no node has it")


def test_docker_service_update_keeps_settings_that_docker_does_not_know(cluster, admin):
    references = [
        {"source": "site", "config": True},
        {"source": "pinned", "version": 1, "uid": 24_402},
        {"source": "old", "mode": "0400", "on_lease_loss": "wipe", "lease_s": 60, "previous": True},
    ]
    cluster.create_service(
        "full", 24_402, references=references, certificate=True, logs=True,
        constraints=["node.name!=z", "node.name!=a"], placement_prefs=["spread=node.labels.zone"],
        health={"command": ["/bin/true"]}, on_change={"command": ["/bin/true"]},
        update={"canary": 1, "delay_s": 0.1, "patience_s": 33, "on_failure": "rollback"},
        **{"global": True},
    )  # fmt: skip
    cluster.rotate("pinned", b"second")
    expected = fetch_spec(cluster, "full")
    admin("service update --secret-rm old --secret-add source=new,target=old full")
    expected["references"][2]["source"] = "new"
    assert fetch_spec(cluster, "full") == expected
    assert read_files(cluster, "full", "pinned") == [b"pinned\r\n"] * 2
    assert read_files(cluster, "full", "old") == [b"new\r\n"] * 2
    admin("service update -d --update-parallelism 2 full")
    expected["update"]["parallelism"] = 2
    assert fetch_spec(cluster, "full") == expected
    assert "pinned" in admin("service inspect --pretty full")


def test_docker_service_update_fails_when_the_health_check_fails(cluster, admin):
    health = {"command": ["/bin/grep", "-q", "old", "/run/secrets/old"], "retries": 1}
    update = {"parallelism": 1, "patience_s": 2}
    cluster.create_service("picky", 24_403, "old", replicas=2, health=health, update=update)
    swap = "service update --secret-rm old --secret-add source=new,target=old picky"
    assert "service update paused" in admin(swap, code=1)
    assert sorted(read_files(cluster, "picky", "old")) == [b"new\r\n", b"old\r\n"]
    admin("service rollback picky")
    assert read_files(cluster, "picky", "old") == [b"old\r\n"] * 2


def test_docker_service_update_refuses_unsupported_flags(cluster, admin):
    cluster.create_service("plain", 24_404, "old")
    for flags in (
        "--image nginx --no-resolve-image", "--env-add PASSWORD=hunter2", "--publish-add 80:80",
        "--mount-add type=tmpfs,target=/x", "--limit-memory 1g", "--user 5", "--force", "--args x",
        "--health-cmd true", "--no-healthcheck", "--restart-condition none", "--read-only",
        "--update-order start-first", "--rollback-parallelism 2", "--container-label-add a=b",
        "--replicas-max-per-node 1", "--endpoint-mode dnsrr", "--log-driver none",
    ):  # fmt: skip
        output = admin(f"service update -d --secret-add new {flags} plain", code=1)
        assert "cannot be set here" in output, flags
        assert "hunter2" not in output
    assert cluster.ok("GET", "/v1/services/plain")["spec_number"] == 1


def test_docker_commands_accept_filters_and_id_prefixes(cluster, admin):
    cluster.create_service("listed", 24_405, "old", replicas=2, labels={"tier": "x"})
    service = admin("service ls -q --filter name=listed")
    node = cluster.node("n2")["id"]
    task = admin("service ps -q --filter node=n2 listed")

    def tasks(words):
        return admin(f"{words} --format '{{{{.Name}}}}'").split()

    for condition in (
        "node=n2",
        f"node={node}",
        f"node={node[:8]}",
        f"id={task[:12]}",
        "name=listed.2",
    ):
        assert tasks(f"service ps --filter {condition} {service}") == ["listed.2"]
    assert tasks("service ps --filter name=zzz listed") == []
    assert tasks(f"node ps --filter label=tier=x {node[:8]}") == ["listed.2"]
    assert "nothing found" in admin("stack ps no-such-stack", code=1).lower()
    secret = admin("secret ls -q --filter name=old")
    for text, found in ((service, "listed"), ("listed", "listed"), (secret[:12], "old")):
        assert json.loads(admin(f"inspect {text}"))[0]["Spec"]["Name"] == found
    assert json.loads(admin(f"inspect {task[:12]}"))[0]["NodeID"] == node
    assert "Autolock Managers: true" in admin("info")
    assert "a manager has no labels" in admin("node update --label-add a=b m1", code=1)
