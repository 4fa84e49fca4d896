"""Import a `.env` file and pass it to a program as variables, in each mode of `strongroom dev`."""

import os

import pytest

from tests.harness.clusters.dev import NO_NAMESPACES, STRONGROOM, WITHOUT_ROOT, new_user

PRELUDE = """
import() { printf '%s\\n' "$@" | strongroom secret import - --service shop --rotate >&2; }
run() { strongroom-agent exec --service shop --secrets-as-env "$@"; }
"""
MODES = [
    pytest.param((), id="root", marks=pytest.mark.needs_root),
    pytest.param(WITHOUT_ROOT, id="ordinary"),
    pytest.param(NO_NAMESPACES, id="container", marks=pytest.mark.needs_root),
]


def run_dev_script(home, rights, script):
    with new_user(home) as user:
        process = user.start(*rights, STRONGROOM, "dev", "--", "bash", "-ec", PRELUDE + script)
        stdout, stderr = process.communicate(timeout=120)
        assert process.returncode == 0, stderr.decode()
    return stdout.decode().split()


@pytest.mark.parametrize("rights", MODES)
def test_program_gets_imported_environment_variables_and_stops_when_its_service_is_removed(
    tmp_path, rights
):
    """Removing the service must end the program's child processes too."""
    script = """
import A=first
run printenv A HOME
run --env HOME=/ printenv HOME
import A=second b=new
{ run -- sh -c 'echo $A $b; sleep 600; echo late' || echo $?; } |
    { head -n 1; strongroom service rm shop >&2; cat; }
"""
    home = str(tmp_path) if rights or os.geteuid() else "/"
    assert run_dev_script(tmp_path, rights, script) == ["first", home, "/", "second", "new", "75"]


@pytest.mark.needs_root
def test_agent_exec_detects_a_replaced_secrets_mount_from_a_private_mount_namespace(
    tmp_path,
):
    """`strongroom-agent exec` stops its program when the service's tmpfs is replaced. It must
    detect that, and raise no false alarm, in a private mount namespace too, because systemd creates
    one for units with `PrivateTmp=` or `ProtectSystem=`.
    """
    script = """
mount --make-rshared /
in_unit() { unshare --mount --propagation slave strongroom-agent exec --service shop "$@"; }
import A=first
in_unit --secrets-as-env -- sh -c 'sleep 1; echo $A' || echo $?
{ in_unit -- sh -c 'echo started; sleep 60' || echo $?; } |
    { head -n 1; for n in 0 1; do strongroom service update shop --replicas $n >&2; done; cat; }
"""
    assert run_dev_script(tmp_path, ("unshare", "--mount"), script) == ["first", "started", "75"]


@pytest.mark.long
def test_secret_import_returns_only_after_a_staged_rollout_has_delivered_the_new_values(tmp_path):
    script = """
import A=1 B=1
strongroom service update shop --update-parallelism 1 --update-monitor 1s \
    --health-cmd '["/bin/true"]' >&2
import A=2 B=2 C=2
run printenv A B C
"""
    assert run_dev_script(tmp_path, (), script) == ["2", "2", "2"]


@pytest.mark.long
@pytest.mark.threat("T-187")
@pytest.mark.parametrize("rights", MODES[:2])
def test_secret_lease_added_to_a_running_application_stops_the_application_on_expiry(
    tmp_path, rights
):
    script = """
import A=first
{ run -- sh -c 'echo $A; sleep 600' || echo $?; } | {
    head -n 1
    strongroom service update shop \
        --secret-add source=shop-a,target=A,on-lease-loss=wipe,lease=30s >&2
    for pid in $(cat /proc/$PPID/task/$PPID/children); do
        if grep -qzx manager /proc/$pid/cmdline; then manager=$pid; fi
    done
    kill -STOP $manager
    cat
    run --timeout 1s printenv A || echo $?
    kill -CONT $manager
}
run printenv A
"""
    assert run_dev_script(tmp_path, rights, script) == ["first", "75", "4", "first"]


@pytest.mark.needs_root
def test_service_created_by_secret_import_is_restricted_to_the_local_node(tmp_path):
    """The test also checks that an import fails if a new value makes the service unhealthy."""
    script = """
hostname dev-node
import A=good
strongroom service ls | grep -o node.name==dev-node
strongroom service update shop --health-cmd '["/bin/grep", "-q", "good", "/run/secrets/A"]' \
    --health-retries 1 >&2
import A=bad || echo $?
"""
    assert run_dev_script(tmp_path, ("unshare", "--uts"), script) == ["node.name==dev-node", "6"]
