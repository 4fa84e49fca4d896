"""A rotation signals or restarts exactly the containers that mount the secret's volume.

The tests use containerd's image store, and check the containers' logs and Docker's own list of a
volume's containers.
"""

import json
import re
import shutil

import pytest

from tests.harness.clusters.running import wait_until
from tests.harness.containers.fixtures import REPOSITORY
from tests.harness.containers.machine import HOME, ROOT
from tests.harness.containers.stale_files import (
    IMAGE,
    fetch_short_id,
    fetch_volumes,
    read_container_file,
)
from tests.harness.host.mounts import reachable_directory
from tests.harness.host.systemd import user_systemd

CONTAINERD_STORE = ROOT / "etc/containerd-store"
PLUGIN_SPEC = ROOT / "etc/docker/plugins/strongroom.spec"
PAGE = (REPOSITORY / "docs/how-to/compose.md").read_text()
PROGRAM = """\
say() { echo $1 $(cat /run/secrets/key 2>/dev/null); }
trap 'say signal' HUP
trap 'exit 0' TERM
say start
sleep 3000 &
while :; do wait; done
"""
VOLUME = "shop_web"
MOUNT = "web:/run/secrets"
FILE = {"type": "volume", "source": "web", "target": "/run/secrets/key"}
USERS = {
    "app": {"volumes": [MOUNT]},
    "host-pid": {"volumes": [MOUNT], "pid": "host"},
    "app-sidecar": {"volumes": [MOUNT], "pid": "service:app"},
    "other-sidecar": {"volumes": [MOUNT], "pid": "service:other"},
    "init": {"volumes": [MOUNT], "init": True},
    "borrower": {"volumes_from": ["app"]},
    "subpath": {"volumes": [{**FILE, "volume": {"subpath": "key"}}]},
    "replica": {"volumes": [MOUNT], "deploy": {"replicas": 2}},
    "paused": {"volumes": [MOUNT]},
    "backup": {"volumes": [MOUNT, "/:/hostfs:ro"]},
}
BYSTANDERS = {
    "other": {},
    "monitor": {"volumes": ["/:/hostfs:ro"], "init": True, "depends_on": ["app"]},
    "exporter": {"volumes": ["/:/hostfs:ro,rslave"], "pid": "host"},
}
PROFILER = {"profiler": {"pid": "service:app"}}
"""A container without a volume that shares the PID namespace of `app`, and so dies with it."""
RESTART = {"on-change-restart": "true"}


@pytest.fixture(scope="module")
def containerd(machine):
    """Yield a Docker host that uses the containerd image store. It has a small test image whose
    program prints its secret at startup and on each SIGHUP.
    """
    (machine.directory / "program").write_text(PROGRAM)
    machine.ok(
        f"docker run --rm --network none {IMAGE} sh -c 'tar -ch /bin/sh /bin/cat /bin/sleep"
        """ $(ldd /bin/cat | grep -o "/[^ ]*")' >image.tar\n"""
        "tar -rf image.tar program\n"
        "strongroom secret create key --generate password\n"
        "strongroom service create web --secret key"
    )
    CONTAINERD_STORE.touch()
    machine.restart_docker()
    assert "io.containerd.snapshotter" in machine.ok("docker info")
    machine.ok("""docker import --change 'CMD ["/bin/sh", "/program"]' image.tar program""")
    yield machine
    CONTAINERD_STORE.unlink()
    PLUGIN_SPEC.unlink(missing_ok=True)
    machine.remove()


@pytest.fixture
def site(containerd):
    rotate(containerd, "first")
    flags = containerd.agent_flags
    yield containerd
    containerd.run("docker ps -aq | xargs -r docker rm -f")
    containerd.ok("docker compose down --volumes")
    restart_agent(containerd, flags)


def restart_agent(site, flags=None):
    site.stop_agent()
    site.start_agent(flags)


def boot_without_the_cluster(site):
    PLUGIN_SPEC.parent.mkdir(parents=True, exist_ok=True)
    PLUGIN_SPEC.write_text(re.search(r"npipe://[\w-]+", PAGE)[0])
    (ROOT / "etc/on-boot").unlink()
    site.power_cut()


def rotate(site, value):
    site.ok("strongroom secret rotate key - --timeout 3m", value)


def start_project(site, services, options):
    common = {"image": "program", "network_mode": "none"}
    volume = {"driver": "strongroom", "driver_opts": {"service": "web", **options}}
    project = {
        "name": "shop",
        "services": {name: common | service for name, service in services.items()},
        "volumes": {"web": volume, "second": volume},
    }
    (site.directory / "compose.yml").write_text(json.dumps(project))
    site.ok("docker compose up -d")


def start_neighbours(site, options):
    """Start a set of sample containers, of which only some mount the secrets volume. Return each
    container's log lines by name, and the names of the containers that mount the volume.
    """
    start_project(site, USERS | BYSTANDERS | PROFILER, options)
    site.ok("docker compose run -d --rm --no-deps --name job app")
    for service in ("app", "host-pid"):
        site.ok(f"docker compose exec -d {service} sh -c 'exec sh /program >/exec.log'")
    users = {"job", "shop-replica-2", *(f"shop-{name}-1" for name in USERS)}
    logs = {f"shop-{name}-1": ["start"] for name in BYSTANDERS | PROFILER}
    logs |= {name: ["start first"] for name in users}
    assert_becomes(lambda: read_logs(site), logs)
    assert_listed(site)
    return logs, users


def read_logs(site):
    """Return the log lines of each running container."""
    names = site.ok("docker ps --format '{{.Names}}'").split()
    return {name: site.ok(f"docker logs {name}").splitlines() for name in names}


def assert_becomes(observe, expected):
    try:
        wait_until(lambda: observe() == expected, "the expected state", 90)
    finally:
        assert observe() == expected


def assert_listed(site, stale=""):
    running = set(site.ok(f"docker ps -q --filter volume={VOLUME}").split())
    error = stale and f"stale key (subpath) in container {stale}; run `docker restart {stale}`"
    assert_becomes(lambda: fetch_volumes(site, "web"), {VOLUME: (sorted(running - {stale}), error)})
    where = json.dumps(site.json("secret where key"))
    assert {name for name in site.ok("docker ps -aq").split() if name in where} == running
    assert error in where


def get_status(site):
    done = site.run("strongroom status")
    return done.stdout + done.stderr


def test_agent_needs_no_docker_socket_to_signal_containers_after_a_rotation(site):
    restart_agent(site, ())
    logs, users = start_neighbours(site, {"signal": "HUP"})
    site.ok("docker pause shop-paused-1")
    rotate(site, "second")
    site.ok("docker unpause shop-paused-1")
    for name in users:
        logs[name].append("signal first" if name == "shop-subpath-1" else "signal second")
    assert_listed(site, stale=fetch_short_id(site, "shop-subpath-1"))
    assert_becomes(lambda: read_logs(site), logs)
    for name in ("shop-app-1", "shop-host-pid-1"):
        assert read_container_file(site, name, "/exec.log") == "start first\n"


def test_rotation_restarts_each_container_that_mounts_the_secret_volume_once(site):
    """The exception is the job of `docker compose run`, whose command must not run twice."""
    logs, users = start_neighbours(site, RESTART)
    site.ok("docker pause shop-paused-1")
    for value in ("second", "third"):
        rotate(site, value)
        for name in users - {"job"}:
            logs[name].append(f"start {value}")
        logs["shop-profiler-1"].append("start")
        assert_becomes(lambda: read_logs(site), logs)
        assert_listed(site)


def test_rotation_reaches_both_a_container_and_a_sidecar_that_has_its_own_secret_volume(site):
    sidecar = {"volumes": ["second:/run/secrets"], "pid": "service:app"}
    start_project(site, {"app": USERS["app"], "sidecar": sidecar}, RESTART)
    rotate(site, "second")
    assert_becomes(lambda: [log[-1] for log in read_logs(site).values()], ["start second"] * 2)
    wait_until(lambda: "was not restarted" not in get_status(site), "no finding")


def test_failed_container_start_fails_the_rotation_and_shows_in_status(site):
    start_project(site, {"app": USERS["app"], **PROFILER}, RESTART)
    site.ok("touch broken; docker cp shop-app-1:/bin/sh sh; docker cp broken shop-app-1:/bin/sh")
    assert site.run("strongroom secret rotate key -", "second").returncode == 6
    site.ok("strongroom secret rollback key")
    wait_until(lambda: "is stopped" in get_status(site), "a finding", 60)
    site.ok("docker cp sh shop-app-1:/bin/sh")
    site.ok(re.search(r"'(docker start .*?)'", get_status(site))[1])
    logs = {"shop-app-1": ["start first"] * 2, "shop-profiler-1": ["start"] * 2}
    assert_becomes(lambda: read_logs(site), logs)
    wait_until(lambda: "unhealthy:" not in get_status(site), "no finding", 60)


def test_agent_keeps_retrying_a_failed_container_restart_even_after_an_agent_crash(site):
    restart_agent(site, ("--engine-socket", "/run/late.sock"))
    names = ("app", "stopped", "crashed", "by-hand")
    start_project(site, dict.fromkeys(names, USERS["app"]), RESTART)
    rotate(site, "second")
    wait_until(lambda: "was not restarted" in get_status(site), "a finding")
    site.stop_agent("KILL")
    site.start_agent()
    site.ok(f"kill -KILL {site.state('shop-crashed-1')['Pid']}")
    site.ok("docker stop shop-stopped-1; docker restart shop-by-hand-1")
    finding = f"container {fetch_short_id(site, 'shop-app-1')} was not restarted"
    wait_until(lambda: finding in get_status(site), "a finding for the remaining run", 60)

    site.stop_manager()  # a retry needs none
    failures = site.log("agent").count("volume.not_notified")
    restart_agent(site)
    wait_until(lambda: site.log("agent").count("volume.not_notified") > failures, "a failure")
    site.ok("ln -s docker.sock /run/late.sock")
    logs = {name: ["start first", "start second"] for name in ("shop-app-1", "shop-by-hand-1")}
    assert_becomes(lambda: read_logs(site), logs)
    site.start_manager()
    site.unlock()
    assert_listed(site)
    wait_until(lambda: "was not restarted" not in get_status(site), "no finding")
    assert read_logs(site) == logs


def test_status_warns_that_certificate_renewals_restart_a_container(site):
    def find_advice():
        return re.findall(r"each renewal .*`(strongroom ca update .*?)`", get_status(site))

    start_project(site, {"app": USERS["app"]}, RESTART)
    assert_listed(site)
    assert not find_advice()
    site.ok("strongroom service update web --certificate")
    wait_until(find_advice, "a warning")
    site.ok(find_advice()[0])
    assert not find_advice()
    site.ok("strongroom service update web --no-certificate")


@pytest.mark.parametrize("afterwards", ["", "up -d --force-recreate", "down"])
def test_status_suggests_a_fix_if_a_local_docker_volume_took_the_name_of_a_secret_volume(
    site, afterwards
):
    def assert_fails(command, error):
        done = site.run(command)
        assert done.returncode > 0, done
        assert error in done.stderr, done
        assert error in PAGE

    start_project(site, {"app": USERS["app"]}, {})
    boot_without_the_cluster(site)
    unit_command = re.search(r"ExecStart=(.*)", PAGE)[1]
    assert_fails(unit_command, "protocol not available")
    mount = re.search(r"`(--mount .*?)`", PAGE)[1].replace("NAME", VOLUME)
    assert_fails(f"docker run --network none {mount} program sleep 0", "protocol not available")
    assert VOLUME not in site.ok("docker volume ls --filter driver=local")
    flag = "" if "up" in afterwards else "--rm"
    site.ok(f"docker run {flag} --network none -v {VOLUME}:/run/secrets program sleep 0")

    site.start_manager()
    site.unlock()
    site.start_agent()
    assert_fails("docker start shop-app-1", "provided volume driver does not match stored driver")
    if afterwards:
        site.ok(f"docker compose {afterwards}")
    has_container = afterwards != "down"
    wait_until(lambda: "docker volume rm" in get_status(site), "a finding", 60)
    wait_until(lambda: ("shop-app-1" in get_status(site)) == has_container, "its containers")
    assert "unhealthy:" in get_status(site)
    (finding,) = {line for line in get_status(site).splitlines() if "docker volume rm" in line}
    site.ok("\n".join(re.findall(r"'(docker [^']*)'", finding)))
    assert_becomes(lambda: read_logs(site), {"shop-app-1": ["start first"]})
    wait_until(lambda: "unhealthy:" not in get_status(site), "no finding")


def test_documented_systemd_unit_retries_starting_a_compose_project_until_the_agent_is_up(
    site, tmp_path
):
    """At boot, a Compose project cannot start until the agent provides its secrets. The systemd
    unit from the manual must therefore keep retrying, even beyond systemd's usual limit on
    restarts.

    The test's systemd runs outside the Docker host, so the unit's command is forwarded there by the
    `on-host` script.
    """
    start_project(site, {"app": USERS["app"]}, {})
    boot_without_the_cluster(site)
    engine, unit = tmp_path / "docker.service", tmp_path / "shop.service"
    engine.write_text("[Service]\nExecStart=sleep infinity\n")
    unit.write_text(re.search(r"(?s)\[Unit\].*?(?=```)", PAGE)[0])
    places = {"/srv/shop": "/", "ExecStart=": f"ExecStart={shutil.which('on-host')} env -C {HOME} "}
    with reachable_directory() as base, user_systemd(base) as systemd:
        systemd.install(engine, {}, base)
        systemd.install(unit, places, base)
        systemd.ok("systemctl", "--user", "start", "--no-block", "shop")
        limit = int(systemd.read_property("shop", "StartLimitBurst"))
        wait_until(
            lambda: int(systemd.read_property("shop", "NRestarts")) > limit, "retries go on", 180
        )
        assert read_logs(site) == {}
        site.start_manager()
        site.unlock()
        site.start_agent()
        wait_until(
            lambda: systemd.read_property("shop", "ActiveState") == "active", "the unit succeeds"
        )
    assert_becomes(lambda: read_logs(site), {"shop-app-1": ["start first", "start first"]})
