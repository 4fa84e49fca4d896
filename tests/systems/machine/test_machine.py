"""Installs Strongroom in a virtual machine, then cuts power, exhausts memory and causes crashes.

After each step, its raw disk and its swap must have no value and no unlock key.
docs/design/machine.md has the method and its limits.
"""
# ruff: noqa: T201  # the story shows its progress

import re
import time

import pytest

from tests.harness.documentation.how_to_pages import PAGES, read_page_commands
from tests.harness.documentation.pages import read_section
from tests.systems.machine.raw_disk import compute_marker, search_device
from tests.systems.machine.user import CRASH_EXPORT, log_in_to_new_machine

pytestmark = pytest.mark.needs_root

SETUP, CREATE_SECRET, CREATE_SERVICE, READ, UNLOCK = read_page_commands("install#one-machine")
EXEC = "sudo strongroom-agent exec --service web --"


def set_up(user):
    lacks_noswap = user.type("uname -r").startswith("6.1.")
    assert ("swapoff" in user.type(f"{SETUP} --dry-run")) == lacks_noswap
    report = user.type(SETUP)
    assert ("swapoff" in report) == lacks_noswap
    user.type("strongroom key unlock verify")
    user.type(CREATE_SECRET)
    if lacks_noswap:
        meet_refusal_and_turn_swap_off(user, report)
    else:
        user.type(CREATE_SERVICE)
    assert user.type(READ).endswith("s3cret")


def meet_refusal_and_turn_swap_off(user, report):
    for command in (CREATE_SERVICE, READ):
        code, shown = user.guest.run(command)
        assert code != 0
        assert "swapoff" in shown
        assert "check the name" not in shown
    user.search.flush_memory()  # swap's last chance to get the key
    (warning,) = (line for line in report.splitlines() if "swapoff" in line)
    for command in re.findall("`(sudo .*?)`", warning):
        user.type(command)


def run_program_and_rotate(user):
    page = read_section(PAGES, "install#a-services-unit")
    (unit,) = re.findall(r"```ini\n(.*?)```", page, re.DOTALL)
    user.guest.write_file("/etc/systemd/system/web.service", unit)
    user.type(re.search("`(sudo systemctl enable .*?)`", page)[1])
    user.type(f"{user.search.forbid_marker('unused')} | strongroom secret create unused")
    user.rotate_password("first")
    user.wait_for_program()
    for command in (*read_page_commands("install#back-up"), *read_page_commands("install#doctor")):
        user.type(command)


def cut_power_after_rotation(user):
    user.rotate_password("before-the-cut")
    user.type("echo lost > unflushed")
    user.guest.cut_power()
    assert user.search.find_leaks() == set()
    user.guest.power_on()
    user.type("test ! -s unflushed")  # so it was a real cut
    # On a busy host, the emulated manager can miss systemd's 90 s, and is then started again.
    user.guest.wait_for("systemctl is-active strongroom-manager")
    user.type(UNLOCK)
    user.wait_for_program()


def add_tpm_etcd_and_hook(user):
    hooks = "/etc/strongroom/hooks"
    user.type(f"sudo install -D -t {hooks} /usr/local/bin/unprotected")
    user.type(f"""echo 'hook_directory = "{hooks}"' | sudo tee -a /etc/strongroom/manager.toml""")
    assert "with the TPM" in user.type("sudo strongroom setup --unlock systemd")
    user.type("sudo strongroom store migrate --to etcd")


def reboot(user):
    user.guest.reboot()
    user.wait_for_program()


def exhaust_memory(user):
    show_daemons = "systemctl show -p MainPID strongroom-manager strongroom-agent"
    before = user.type(show_daemons)
    victims = user.exhaust_memory()
    assert "crowd.service" in victims
    assert "strongroom" not in victims
    assert user.type(show_daemons) == before
    user.guest.wait_for("strongroom secret ls")
    user.rotate_password("after-the-pressure")
    user.wait_for_program()


def run_hook_check_and_program(user):
    """Run a service's program, a rotation hook and a health check. Check that none inherits the
    protection from the kernel's out-of-memory killer that Strongroom's own processes have.
    """
    user.type(f"{EXEC} unprotected")
    create = "strongroom secret create hooked --generate password --hook unprotected"
    assert "hook unprotected confirmed it" in user.type(create)
    user.type("strongroom service update web --health-cmd /usr/local/bin/unprotected")
    user.type("strongroom service rollback web")  # checks would occupy the emulated processor


def crash_everything(user):
    user.type("ulimit -c unlimited && touch before-the-crashes")
    user.type("marker dumped | crash sort")
    # A crash handler may ignore the limit 0, and a process cannot raise a hard limit.
    for limit in ("unlimited", "0"):
        value = user.search.forbid_marker(f"limit-{limit}")
        user.type(f"(ulimit -c {limit}; {value} | crash strongroom secret create limit-{limit})")
    user.type(CRASH_EXPORT)
    user.type(f"sudo crash {EXEC.removeprefix('sudo ')} strongroom-agent get db-password")
    user.type("sudo systemctl kill --signal=ABRT web strongroom-manager strongroom-agent")
    user.guest.wait_for("strongroom secret ls")
    user.rotate_password("after-the-crashes")
    user.wait_for_program()
    dumps = user.type("sync; find /var/lib/systemd/coredump -newer before-the-crashes")
    assert re.findall(r"core\.(\w+)", dumps) == ["sort"]
    assert search_device(user.guest.disk, {"control": compute_marker("dumped")})


def uninstall(user):
    credential = user.type("sudo grep . /etc/strongroom/unlock-key.cred | tail -n 2").split()[0]
    wanted = {"credential": credential.encode()}
    assert search_device(user.guest.disk, wanted)
    user.type("sudo systemctl disable --now web && sudo rm /etc/systemd/system/web.service")
    for command in read_page_commands("install#remove-strongroom"):
        user.type(command)
    assert not search_device(user.guest.disk, wanted)


STEPS = (
    set_up,
    run_program_and_rotate,
    cut_power_after_rotation,
    add_tpm_etcd_and_hook,
    reboot,
    exhaust_memory,
    run_hook_check_and_program,
    crash_everything,
    uninstall,
)


@pytest.mark.threat("T-219")
@pytest.mark.parametrize("suite", ["trixie", "bookworm"])
def test_no_secret_value_or_unlock_key_reaches_disk_or_swap(suite, tmp_path):
    with log_in_to_new_machine(suite, tmp_path) as user:
        for step in STEPS:
            start_s = time.monotonic()
            step(user)
            user.search.flush_memory()
            assert user.search.find_leaks() == set(), f"after {step.__name__}"
            print(f"== {step.__name__}: {time.monotonic() - start_s:.0f} s")
