"""Tests `strongroom setup`, installed from the wheel, on machines that boot with systemd."""

import base64
import json
import re
import shutil

import pytest
from cryptography import x509

from tests.harness.clusters.running import wait_until
from tests.harness.documentation.how_to_pages import (
    PAGES,
    SETUP,
    find_covering_test,
    read_page_commands,
)
from tests.harness.documentation.pages import read_section
from tests.harness.host.booted import HOME, boot_machines
from tests.harness.host.pasting import KEY, with_terminal
from tests.harness.repetition.elsewhere import run_twice
from tests.systems.other_software.setup_steps import (
    FILE,
    KEY_FILE,
    VALUE,
    WITH_KEY_FILE,
    deliver,
    expect_refusal,
    kill_at,
    list_files,
    list_names,
    type_command,
    wait_for_file,
)

pytestmark = pytest.mark.needs_root

AGENT_UNIT = "/etc/systemd/system/strongroom-agent.service"
PACKAGE = "strongroom-venv/lib/python*/site-packages/strongroom"
WITH_PORT_TAKEN = """
import socket, subprocess, sys
with socket.create_server(("127.0.0.1", 7444)):
    sys.exit(subprocess.call(sys.argv[1:]))
"""
KILLS_ITSELF = """
import os, runpy, sys
left = int(sys.argv.pop(1))
def count(event, arguments):
    global left
    is_change = event in {"os.rename", "os.link"} and "setup.json" not in str(arguments[1])
    if is_change:
        left -= 1
        if left < 0:
            os.kill(os.getpid(), 9)
sys.addaudithook(count)
runpy.run_module("strongroom", run_name="__main__")
"""
"""A script that runs `strongroom`, and kills itself once it has installed `argv[1]` files."""


def test_setup_refuses_bad_flags_or_environment_without_changing_files(machine):
    machine.ok("echo other > old.key; sudo chmod 1777 /opt")
    setup = f"{SETUP} --unlock person"
    assert "sudo chmod go-w /opt" in expect_refusal(machine, setup)
    machine.ok("sudo chmod 755 /opt")
    before = list_files(machine)
    no_systemd = """sudo unshare -m sh -c 'mount -t tmpfs none /run/systemd && exec "$@"' -"""
    for command, advice in {
        setup.removeprefix("sudo "): f"`sudo {HOME}/strongroom-venv/bin/strongroom setup --unlock",
        f"{no_systemd} {setup}": "install.md#by-hand",
        f"~/strongroom-venv/bin/python -c '{WITH_PORT_TAKEN}' {setup}": "set join_listen",
        SETUP: "--unlock person or --unlock systemd",
        f"{setup} --unlock-key-file old.key": "name a new file",
        f"{setup} --unlock-key-file missing/key": "correct --unlock-key-file",
        f"{setup} --unlock-key-file - > /dev/null": "nobody would have the unlock key",
        f"{setup} --unlock-key-file - > log": "redirected to a file",
        setup: "not a terminal",
        f"{with_terminal(f'{setup} < /dev/null')} >&2": "nobody could paste",
        f"{setup} --unlock-key-file - --manager 10.0.0.1 --token-file -": "can be piped in",
        f"{setup} --advertise 10.9.9.9": "this machine's address",
        f"{setup} --service-ttl 8d": "20 seconds to 7 days",
        f"{SETUP} --manager 10.0.0.1": "--token-file",
    }.items():
        assert advice in expect_refusal(machine, command)
    assert "create a cluster on sqlite" in machine.ok(f"{SETUP} --dry-run")
    assert list_files(machine) == before


def test_installing_and_uninstalling_with_setup_are_both_idempotent(machine):
    def read_installation():
        places = "/etc /opt /usr/local /root ~/.config/strongroom/contexts"
        return machine.ok(
            f"sudo find {places} -type f -exec sha256sum {{}} + | sort; "
            "sudo find /var/lib/strongroom -name seal -exec sha256sum {} +; "
            "systemctl show -p MainPID strongroom-manager strongroom-agent"
        )

    def read_cluster():
        return read_installation(), machine.ok("strongroom events --format json")

    run_twice(f"{SETUP} --unlock systemd {WITH_KEY_FILE}", machine.ok, read_cluster)
    deliver(machine)
    run_twice("sudo strongroom setup --remove", machine.ok, read_installation)


@pytest.mark.threat("T-190")
def test_secret_on_a_single_machine_survives_reboots_and_reinstallation(machine):
    setup, *commands, unlock = (
        command
        for command in read_page_commands("install#one-machine")
        if not find_covering_test("install", command)
    )
    report = type_command(machine, setup)
    assert "ready: " in report
    (unlock_key,) = re.findall(r"SRUNLK-\S+", report)
    assert [machine.ok(command) for command in commands][-1] == "s3cret"
    machine.ok("strongroom secret rotate db-password", VALUE)
    assert machine.ok(r"find /opt /usr/local ! -type l \( ! -user root -o -perm /022 \)") == ""
    assert machine.ok("find ~ ! -user ada") == ""
    machine.ok("rm -r ~/strongroom-venv")  # nothing may depend on it

    machine.reboot()
    assert machine.run(f"sudo test -e {FILE}").returncode == 1
    machine.ok(unlock, unlock_key.encode())
    wait_for_file(machine)

    edited = f"/etc/strongroom/manager.toml {AGENT_UNIT}"
    machine.ok(f"echo '# mine' | sudo tee -a {edited}")
    kept = f"sudo sha256sum {edited} ~/.config/strongroom/contexts/*"
    before = machine.ok(kept)
    machine.ok("sudo strongroom setup --remove")
    assert machine.ok("systemctl list-units --no-legend 'strongroom*'") == ""
    assert machine.ok("find /etc/systemd -name 'strongroom*.service'") == ""
    unattended = "sudo strongroom setup --unlock systemd --docker --unlock-key-file - 2>&1"
    assert "without a TPM" in machine.ok(unattended, unlock_key.encode())
    assert machine.ok(kept) == before

    (unit,) = re.findall(r"```ini\n(.*?)```", read_section(PAGES, "install#one-machine"), re.DOTALL)
    machine.ok("sudo tee /etc/systemd/system/web.service", unit.encode())
    program = b"#!/bin/sh\nod -An -tx1 /run/secrets/db-password\nexec sleep infinity\n"
    machine.ok("cat > web && sudo install web /usr/local/bin/", program)
    machine.ok("sudo systemctl enable web")
    machine.reboot()
    wait_until(lambda: VALUE.hex(" ") in machine.ok("sudo journalctl"), "the program has read it")
    plugin = "--unix-socket /run/docker/plugins/strongroom.sock http://plugin/Plugin.Activate"
    assert "VolumeDriver" in machine.ok(f"sudo curl -sS -d '' {plugin}")
    assert unlock_key.strip() not in machine.ok("sudo journalctl; sudo grep -r . /etc/strongroom")

    machine.ok("sudo systemctl disable --now web && sudo rm /etc/systemd/system/web.service")
    for command in read_page_commands("install#remove-strongroom"):
        machine.ok(command)
    places = "/etc /opt /usr/local /var/lib ~/.config"
    assert machine.ok(f"sudo find {places} -path '*strongroom*' ! -type d ! -empty") == ""
    assert machine.run("getent passwd strongroom || getent group strongroom").returncode == 2


def test_rerunning_setup_can_install_a_new_release_or_change_the_unlock_method(machine):
    machine.ok("sudo ln -s ~/strongroom-venv/bin/strongroom /usr/local/bin/")
    machine.ok("umask 077; sudo strongroom setup --unlock systemd --unlock-key-file key")
    machine.ok("test ! -L /usr/local/bin/strongroom && mv key moved.key")
    deliver(machine)
    processes = "systemctl show -p MainPID strongroom-manager strongroom-agent"
    before = machine.ok(processes)
    machine.ok(SETUP)
    assert machine.ok(processes) == before
    assert "another engine" in expect_refusal(machine, f"{SETUP} --engine etcd --dry-run")
    assert "renames no manager" in expect_refusal(machine, f"{SETUP} --name other")

    # The credential may be the last copy of the key.
    assert "--unlock-key-file" in expect_refusal(machine, f"{SETUP} --unlock person")
    machine.ok("test -e /etc/strongroom/unlock-key.cred")
    machine.ok(f"{SETUP} --unlock person --unlock-key-file moved.key --docker")
    machine.ok("test ! -e /etc/strongroom/unlock-key.cred")

    machine.ok(f"""echo '__version__ = "9.0.0"' >> {PACKAGE}/__init__.py""")
    machine.ok(f"sed -i 's/^Version: .*/Version: 9.0.0/' {PACKAGE}-*/METADATA")
    machine.ok("echo '# new' >> strongroom-venv/share/strongroom/packaging/systemd/*agent.service")
    assert "--unlock-key-file" in expect_refusal(machine, SETUP)
    assert "9.0.0" not in machine.ok("strongroom --version")
    kill_at(machine, f"{SETUP} --unlock-key-file moved.key", "] install")
    machine.ok(f"{SETUP} --unlock-key-file moved.key && grep '# new' {AGENT_UNIT}")
    wait_until(lambda: "9.0.0" in machine.ok("strongroom node ls --format json"), "a new agent")
    wait_for_file(machine)
    machine.ok(f"sed -i '$d' {PACKAGE}/__init__.py")
    assert "newer release" in expect_refusal(machine, SETUP)


def test_systemd_still_unlocks_the_manager_after_an_unlock_key_change_and_a_restore(machine):
    machine.ok(f"{SETUP} --unlock systemd {WITH_KEY_FILE}")
    deliver(machine)
    machine.ok("strongroom key unlock rotate first --output second.key")
    assert "is outdated" in expect_refusal(machine, SETUP)
    machine.ok(
        "echo '# new' >> strongroom-venv/share/strongroom/packaging/systemd/*manager.service"
    )
    assert "--unlock-key-file" in expect_refusal(machine, SETUP)
    assert list_names(machine, "secret") == ["db-password"]  # the upgrade has not locked it
    machine.ok(f"{SETUP} --unlock systemd --unlock-key-file second.key")
    machine.reboot()
    wait_for_file(machine)

    machine.ok("strongroom key unlock rotate first --output late.key")
    machine.reboot()  # which leaves it locked
    assert "name a valid key" in expect_refusal(machine, f"{SETUP} --unlock-key-file second.key")
    machine.ok(f"{SETUP} --unlock-key-file late.key")
    wait_for_file(machine)

    machine.ok("strongroom backup key create --output recovery.key && strongroom backup create all")
    machine.ok("sudo systemctl stop strongroom-manager && sudo rm -r /var/lib/strongroom")
    assert "restore a backup" in expect_refusal(machine, SETUP)
    machine.ok("sudo systemctl start strongroom-manager")
    keys = "--recovery-key-file recovery.key --new-unlock-key-file third.key"
    machine.ok(f"sudo strongroom backup restore all --engine sqlite {keys}")
    assert "does not accept this node" in expect_refusal(
        machine, f"{SETUP} --unlock-key-file third.key"
    )
    machine.ok("sudo strongroom node admit m1")
    advice = machine.ok(SETUP).partition("choose a NAME and run:")[2]
    assert machine.run("strongroom secret ls").returncode != 0
    machine.ok(advice.replace("NAME", "ada"))
    machine.ok("strongroom secret rotate db-password", b"restored")
    machine.reboot()
    wait_for_file(machine, b"restored")


@pytest.mark.parametrize(
    "flags",
    [
        "--recovery-key-file recovery.key",
        "--unlock-key-file unlock.key --new-authorities --engine etcd",
    ],
)
def test_new_machine_inherits_the_secrets_of_a_dead_node_only_with_the_replace_node_flag(
    venv, flags
):
    with boot_machines(venv, new="10.0.0.9", m1="10.0.0.1") as (new, m1):
        m1.ok(f"{SETUP} --unlock person --unlock-key-file unlock.key")
        deliver(m1)
        m1.ok("strongroom node update m1 --label-add rack=7")
        m1.ok("strongroom backup key create --output recovery.key && strongroom backup create all")
        m1.ok("strongroom key unlock add late --output late.key")
        for file in ("all", "recovery.key", "unlock.key", "late.key"):
            new.ok(f"umask 077; cat > {file}", m1.run(f"sudo cat {file}").stdout)
        m1.power_off()
        new.install_etcd()

        before, setup = list_files(new), f"{SETUP} --unlock systemd --restore"
        restore = f"{setup} all {flags} --new-unlock-key-file new.key"
        for command, reason in {
            f"{setup} all": "name the backup's key",
            f"{setup} all --unlock-key-file late.key": "key",
            f"{setup} late.key --unlock-key-file unlock.key": "not a backup",
            f"{setup} missing --unlock-key-file unlock.key": "missing",
            restore.replace("new.key", "late.key"): "new file with --new-unlock-key-file",
            f"{SETUP} --replace-node m1": "--restore",
        }.items():
            assert reason in expect_refusal(new, command)
        assert list_files(new) == before

        kill_at(new, restore, "run the manager")
        assert "has begun to restore" in expect_refusal(new, SETUP)
        kill_at(new, restore, "give the unlock key")
        (replace,) = re.findall("sudo .* --replace-node .*", new.ok(restore))
        assert "already has a cluster" in expect_refusal(new, restore)
        assert replace in new.ok(SETUP)
        assert "there is no node" in expect_refusal(new, f"{replace}x")
        assert new.run(f"sudo test -e {FILE}").returncode == 1
        new.ok(f"{replace} && {replace} && sudo rm *.key")
        assert "rack=7" in new.ok("strongroom node ls")
        new.reboot()
        wait_for_file(new)


def test_giving_the_wrong_node_to_the_replace_node_flag_can_be_corrected(venv):
    with boot_machines(venv, new="10.0.0.9", m1="10.0.0.1", n1="10.0.0.11") as (new, m1, n1):
        m1.ok(f"{SETUP} --unlock person --unlock-key-file unlock.key --advertise 10.0.0.1")
        m1.ok("strongroom token create --role worker --output token")
        join(m1, n1, f"{SETUP} --manager 10.0.0.1 --token-file token", with_kills=False)
        for service, node in (("web", "m1"), ("other", "n1")):
            m1.ok(f"strongroom secret create of-{service}", VALUE)
            secret = f"source=of-{service},target=db-password"
            m1.ok(
                f"strongroom service create {service} --secret {secret} "
                f"--constraint node.name=={node}"
            )
        m1.ok("strongroom backup create all")
        for file in ("all", "unlock.key"):
            new.ok(f"umask 077; cat > {file}", m1.run(f"sudo cat {file}").stdout)
        m1.power_off()
        n1.power_off()
        new.ok(f"{SETUP} --unlock systemd --restore all --unlock-key-file unlock.key")
        new.ok(f"{SETUP} --replace-node n1")
        of_other = FILE.replace("web", "other")
        wait_for_file(new, path=of_other)

        replace = f"{SETUP} --replace-node m1"
        *give_up, show, discard = re.findall("`(.*?)`", expect_refusal(new, replace))
        for command in (*give_up, replace):
            new.ok(command)
        wait_for_file(new)
        assert "of-other" in new.ok(show)
        new.ok(discard)
        wait_until(lambda: new.run(f"sudo test -e {of_other}").returncode, "n1's file is deleted")
        wait_for_file(new)


def test_setup_errors_explain_how_to_rejoin_after_a_node_or_manager_is_reinstalled(venv):
    machines = boot_machines(venv, m1="10.0.0.1", n1="10.0.0.11", again="10.0.0.12")
    with machines as (m1, n1, again):
        join_n1 = f"{SETUP} --name n1 --manager 10.0.0.1 --token-file token"

        def create_cluster(value):
            m1.ok(f"{SETUP} --unlock person {WITH_KEY_FILE} --advertise 10.0.0.1")
            m1.ok("strongroom secret create db-password", value)
            pinned = "--constraint node.name==n1 --detach"
            m1.ok(f"strongroom service create web --secret db-password {pinned}")

        def copy_token(machine, command, file="token"):
            machine.ok(f"umask 077; cat > {file}", m1.ok(command).encode())

        create_cluster(VALUE)
        copy_token(n1, "strongroom token create --role worker")
        n1.ok(join_n1)
        m1.ok("strongroom node update n1 --label-add rack=7")
        n1.power_off()

        # A new machine under the old name, by the page that the refusal names.
        copy_token(again, "strongroom token create --role worker")
        refused = expect_refusal(again, join_n1)
        copy_token(again, "strongroom node trust n1", "n1.token")
        cases = read_section(PAGES, re.search(r"how-to/(\S+#[\w-]+)", refused)[1])
        for command in read_page_commands(re.search(r"\[reinstalled machine]\((.*?)\)", cases)[1]):
            again.ok(command)
        wait_for_file(again)
        assert "rack=7" in m1.ok("strongroom node ls")

        # The same, by the refusal's own command.
        again.ok(f"{SETUP} --remove && sudo rm -r /var/lib/strongroom-agent")
        again.reboot()
        m1.ok(re.search("`(strongroom .*?)`", expect_refusal(again, join_n1))[1])
        again.ok(join_n1)
        wait_for_file(again)

        # A new cluster on the manager's machine, while the node keeps running.
        m1.ok(f"{SETUP} --remove")
        m1.ok(f"sudo sh -c 'rm -r /var/lib/strongroom* /etc/strongroom {KEY_FILE}'")
        m1.ok("rm -r ~/.config/strongroom")
        create_cluster(b"of the new cluster")
        copy_token(again, "strongroom token create --role worker")
        page = re.search(r"how-to/(\S+#[\w-]+)", expect_refusal(again, join_n1))[1]
        wait_until(lambda: page in again.run("sudo strongroom-agent doctor").stdout.decode(), page)
        create_token, *on_node = (
            command.replace("n3", "n1") for command in read_page_commands(page)
        )
        copy_token(again, f"{create_token} >&2 && cat n1.token", "n1.token")
        for command in on_node:
            again.ok(f"sudo {command}")
        wait_for_file(again, b"of the new cluster")


def test_library_update_restarts_the_manager_only_if_auto_unlock_is_enabled(machine):
    shutil.copytree("/etc/needrestart", machine.disk / "etc/needrestart")
    machine.ok("sudo mkdir /usr/local/lib && echo /usr/local/lib | sudo tee /etc/ld.so.conf")
    # Every build of Python uses the system's libm; some bring their own OpenSSL.
    update = "sudo install /usr/lib/*/libm.so.6 /usr/local/lib && sudo ldconfig -X"
    machine.ok(update)
    process = "systemctl show -P MainPID strongroom-manager"
    for way in ("person", "systemd"):
        machine.ok(f"{SETUP} --unlock {way} {WITH_KEY_FILE}")
        before = machine.ok(process)
        assert "strongroom-manager" in machine.ok(f"{update} && sudo needrestart -lr a 2>&1")
        assert (machine.ok(process) == before) == (way == "person")
        wait_until(lambda: machine.run("strongroom secret ls").returncode == 0, "it is unlocked")


def test_setup_waits_for_units_that_systemd_is_restarting(machine):
    """A killed setup can leave a restart under way. Meanwhile, the old process listens."""
    machine.ok(f"{SETUP} --unlock systemd {WITH_KEY_FILE}")
    for unit in ("strongroom-manager", "strongroom-agent"):
        slow = f"/etc/systemd/system/{unit}.service.d/slow.conf"
        machine.ok(f"sudo install -Dm644 /dev/stdin {slow}", b"[Service]\nExecStop=/bin/sleep 8\n")
        machine.ok(f"sudo systemctl daemon-reload && sudo systemctl restart --no-block {unit}")
        assert "ready: " in machine.ok(SETUP)
    deliver(machine)


def test_commands_suggested_by_setup_work_after_the_managers_ip_address_changes(venv):
    with boot_machines(venv, other="10.0.0.2", m1="10.0.0.1") as (_, m1):
        m1.ok("sudo sed -i s,/usr/local/bin:,, /etc/sudoers")
        report = m1.ok(f"{SETUP} --unlock person {WITH_KEY_FILE} --advertise 10.0.0.1")
        (unlock,) = re.findall("`(sudo .* unlock)`", report)
        deliver(m1)
        m1.lease("10.0.0.5")
        m1.reboot()
        m1.ok(f"sudo cat {KEY_FILE} | {unlock}")
        wait_for_file(m1)
        settings = "/etc/strongroom/manager.toml"
        m1.ok(f"sudo chgrp strongroom {settings} && sudo chmod 640 {settings}")
        show = f"sudo cat {settings} && stat -c '%G %a' {settings}"
        before = m1.ok(show)
        assert "not this machine's address" in expect_refusal(m1, f"{SETUP} --advertise 10.0.0.2")
        (repair,) = re.findall("`(sudo .* --advertise .*)`", report := m1.ok(SETUP))
        enrol = report.partition("choose a NAME and run:")[2].replace("NAME", "moved")
        m1.ok(f"{enrol}strongroom secret inspect db-password --context moved")
        assert "stays down" not in report
        assert "strongroom setup --manager 10.0.0.5:7444\n" in m1.ok(repair)
        assert m1.ok(show) == before.replace("10.0.0.1", "10.0.0.5")
        wait_until(lambda: "10.0.0.5" in m1.ok("strongroom manager ls"), "it is announced")


def test_running_as_root_writes_no_bytecode_into_the_users_venv(machine):
    """Otherwise `sudo strongroom` would leave root-owned files that the user cannot delete. The
    test imitates a virtual environment made by uv, which has no precompiled bytecode and imports an
    extra module, `_virtualenv`, at startup.
    """
    machine.ok("find strongroom-venv -name __pycache__ -prune -exec rm -r {} +")
    machine.ok(f"cd {PACKAGE}/.. && touch _virtualenv.py && echo import _virtualenv > first.pth")
    machine.ok(f"{SETUP} --dry-run && sudo ~/strongroom-venv/bin/strongroom-agent --help")
    assert machine.ok("find ~ ! -user ada") == ""


def test_join_token_of_the_wrong_role_is_refused_with_working_advice(venv):
    with boot_machines(venv, m1="10.0.0.1", n1="10.0.0.11") as (m1, n1):
        m1.install_etcd()
        n1.install_etcd()
        m1.ok(f"{SETUP} --engine etcd --unlock person --unlock-key-file key --advertise 10.0.0.1")
        for role in ("worker", "manager"):
            m1.ok(f"strongroom token create --role {role} --name n1 --output {role}")
        for file in ("worker", "manager", "key"):
            n1.ok(f"umask 077; cat > {file}", m1.run(f"sudo cat {file}").stdout)
        setup = f"{SETUP} --manager 10.0.0.1 --token-file"
        assert "needs --role manager" in expect_refusal(n1, f"{setup} manager")
        as_manager = "--role manager --unlock person --unlock-key-file key"
        assert "a worker's token" in expect_refusal(n1, f"{setup} worker {as_manager}")
        n1.ok(f"sudo strongroom setup --remove && {setup} worker && {SETUP}")
        assert list_names(m1, "node") == ["m1", "n1"]


@pytest.mark.parametrize("cuts_power", [False, True])
def test_setup_resumes_after_a_kill_at_every_step(machine, cuts_power):
    setup = f"{SETUP} --unlock systemd --docker {WITH_KEY_FILE}"
    keys = set()
    for step in re.findall(r"^  (.*)", machine.ok(f"{setup} --dry-run"), re.MULTILINE):
        if step in machine.ok(f"{setup} --dry-run"):  # the last kill may have come after it
            kill_at(machine, setup, step, delay_s=0.1 if cuts_power else 0)
        if cuts_power:
            machine.reboot()
        keys.add(machine.run(f"sudo cat {KEY_FILE}").stdout)
    machine.ok(SETUP)
    assert len(keys - {b""}) == 1
    assert list_names(machine, "node") == ["m1"]
    assert list_names(machine, "operator") == ["admin"]
    deliver(machine)
    machine.reboot()
    wait_for_file(machine)


def test_resumed_setup_keeps_the_requested_certificate_lifetimes(machine):
    setup = f"{SETUP} --unlock person {WITH_KEY_FILE} --node-ttl 10d --service-ttl 2d"
    first_step = re.search(r"^  (.*)", machine.ok(f"{setup} --dry-run"), re.MULTILINE)[1]
    kill_at(machine, setup, first_step)
    machine.ok(SETUP)
    assert "ca update" in machine.ok(f"{setup} 2>&1")
    machine.ok("strongroom service create web --certificate")
    service = machine.ok("sudo strongroom-agent exec --service web -- cat /run/secrets/tls.crt")
    node = json.loads(machine.ok("sudo cat /var/lib/strongroom-agent/identity.json"))
    leaves = (
        x509.load_der_x509_certificate(base64.b64decode(node["chain"][0])),
        x509.load_pem_x509_certificate(service.encode()),
    )
    days = [(leaf.not_valid_after_utc - leaf.not_valid_before_utc).days for leaf in leaves]
    assert days == [10, 2]


def test_setup_resumes_after_kills_between_file_writes(machine):
    flags = f"--unlock systemd {WITH_KEY_FILE}"
    setup = f"sudo ~/strongroom-venv/bin/python -Bc '{KILLS_ITSELF}' COUNT setup {flags}"
    kills = 0
    while (done := machine.run(setup.replace("COUNT", str(1 + kills % 2)))).returncode:
        assert done.stderr == b""
        kills += 1
        assert kills < 40
    assert kills > 8
    deliver(machine)


def test_setup_can_be_rerun_after_failing_to_save_the_node_identity_or_cli_config(machine):
    machine.ok("mkdir .config && ln -s /etc/systemd .config/strongroom")
    machine.ok("sudo mkdir -p -m 700 /var/lib/strongroom-agent")
    obstacle = "/var/lib/strongroom-agent/.identity.json.tmp"
    machine.ok(f"sudo mkdir {obstacle}")
    assert obstacle in expect_refusal(machine, f"{SETUP} --unlock person {WITH_KEY_FILE}")
    machine.ok(f"sudo rmdir {obstacle}")
    assert "ada cannot write" in expect_refusal(machine, SETUP)
    machine.ok("test ! -e /etc/systemd/contexts && rm .config/strongroom")
    machine.ok(SETUP)
    deliver(machine)


@pytest.mark.parametrize("engine", ["sqlite", "etcd"])
def test_documented_commands_set_up_three_managers_and_two_nodes(venv, engine):
    addresses = {f"m{n}": f"10.0.0.{n}" for n in (1, 2, 3)} | {"n1": "10.0.0.11", "n2": "10.0.0.12"}
    with boot_machines(venv, **addresses) as (m1, m2, m3, n1, n2):
        for manager in (m1, m2, m3):
            manager.install_etcd()
        (key,) = re.findall(KEY, type_command(m1, f"{SETUP} --engine {engine}", "person"))
        deliver(m1)
        open_ports(m1, n1, key)
        m1.ok("umask 077; cat > unlock.key", key.encode())
        for place, joining in (("more-nodes", (n1, n2)), ("two-more-managers", (m2, m3))):
            for command in read_page_commands(f"grow#{place}"):
                is_needless = engine == "etcd" and "migrate" in command
                if command.startswith(SETUP):
                    for new in joining:
                        join(m1, new, command.replace("m2", new.name), with_kills=engine == "etcd")
                elif "strongroom" in command and not is_needless:
                    type_command(m1, command)
        assert sorted(list_names(m1, "manager")) == ["m1", "m2", "m3"]
        for joined in (m2, n1):
            assert "create" not in joined.ok(SETUP)
        assert list_names(m1, "node") == ["m1", "n1", "n2"]
        assert "runs on another machine" in expect_refusal(m2, f"{SETUP} --replace-node n1")
        assert m2.run("sudo test -e /var/lib/strongroom-agent/identity.json").returncode == 1

        m3.ok("sudo systemctl stop strongroom-manager && sudo rm -r /var/lib/strongroom")
        assert "join it again" in expect_refusal(m3, SETUP)
        m1.ok("strongroom manager rm m3")
        m1.ok("strongroom token create --role manager --name m3 --output again")
        m3.ok("sudo rm /etc/strongroom/unlock-key.cred")
        flags = "--role manager --manager 10.0.0.1 --token-file again --unlock-key-file unlock.key"
        join(m1, m3, f"{SETUP} {flags}", with_kills=False)

        for machine in (m1, m2, m3, n1):
            machine.power_off()
        for machine in (m2, m3, n1):
            machine.boot()
        wait_for_file(n1, path=FILE.replace("web", "red"))


def list_listening_hosts(machine):
    return set(re.findall(r"(\S+):744[345]\s", machine.ok("ss -Hltn")))


def open_ports(first, other, key):
    """Check that a new installation is closed and says so, and then open it as the guide does."""
    (command,) = read_page_commands("grow#open-the-ports")
    advice = command.replace("10.0.0.1", "HOST")
    assert list_listening_hosts(first) == {"127.0.0.1"}
    assert "has the key of admin" not in first.run("sudo strongroom doctor").stdout.decode()
    assert advice in first.ok("strongroom token create --role worker --output early 2>&1")
    other.ok("umask 077; cat > early", first.run("cat early").stdout)
    assert advice in expect_refusal(other, f"{SETUP} --manager 10.0.0.1 --token-file early")

    assert "unlock key" in expect_refusal(first, command)
    assert list_listening_hosts(first) == {"127.0.0.1"}
    type_command(first, command, key=key)
    assert list_listening_hosts(first) - {"*"} == {"0.0.0.0"}  # noqa: S104  # etcd shows as *
    assert "10.0.0.1:7444" in first.ok("strongroom manager ls")
    assert "has the key of admin" in first.run("sudo strongroom doctor").stdout.decode()
    assert advice not in first.ok("strongroom token create --role worker --output late 2>&1")
    assert first.run(f"sudo cat {FILE}").stdout == VALUE


def join(first, machine, command, *, with_kills):
    if with_kills and "--role" in command:  # a killed run cannot be given a key at its prompt
        command += " --unlock-key-file unlock.key"
    for file in re.findall(r"-file (\S+)", command):
        machine.ok(f"umask 077; cat > {file}", first.run(f"sudo cat {file}").stdout)
    if with_kills:
        unlock = " --unlock systemd" if "--role" in command else ""
        kill_at(machine, command + unlock, "copy this installation")
        assert "has begun to join" in expect_refusal(machine, f"{SETUP} --unlock person")
        kill_at(machine, command, "join the cluster", delay_s=1 if machine.name == "m2" else 0.2)
    assert "ready: " in type_command(
        machine, command, "systemd", first.ok("sudo cat unlock.key").strip()
    )
    machine.ok(command)
