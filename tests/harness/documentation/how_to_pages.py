"""Extracts the shell commands from docs/how-to, and lists which tests run them."""

import re
from pathlib import Path
from typing import Final

from tests.harness.documentation.pages import read_section

ROOT: Final = Path(__file__).parents[3]
PAGES: Final = ROOT / "docs" / "how-to"
FIRST: Final = "install"
GROWTH: Final = ("grow#more-nodes", "grow#two-more-managers", "grow#more-operators")
SETUP: Final = "sudo ~/strongroom-venv/bin/strongroom setup"
GUIDE_IN_DEV: Final = (
    "secrets",
    "services#start-a-service",
    "services#secrets-in-environment-variables",
    "services#see-what-a-service-has",
    "services#change-a-service",
    "services#remove-a-service",
    "rotate#rotate-a-secret",
    "rotate#undo-a-rotation",
    "rotate#use-two-versions-at-once",
    "rotate#rotate-by-schedule",
)
"""The sections whose commands work, in this order, in one `strongroom dev` without root."""

MACHINE_ONLY: Final = {
    "python3 -m venv": "tools/test_wheel.sh",
    "~/strongroom-venv/bin/pip": "tools/test_wheel.sh",
    "ln -s": "tests/processes/e2e/test_systemd.py",
    "apt-get install": "tools/test_fresh.sh",
    "systemctl": "tests/processes/e2e/test_systemd.py",
    "systemd-creds": "tests/processes/e2e/test_systemd.py",
    "install -": "tests/processes/e2e/test_systemd.py",
}
"""Maps the prefix of each command that changes the host to the test or script that covers it."""
ELSEWHERE: Final = {
    (
        "disasters#the-majority-is-lost-for-good",
        "strongroom",
    ): "tests/processes/e2e/test_lost_quorum.py",
    ("managers#most-managers-have-new-addresses", ""): "tests/systems/year/test_year.py",
    ("audit#investigate-a-node", ""): "tests/slow/simulated/test_audit_investigation.py",
    ("audit", "strongroom audit archives"): "tests/slow/simulated/test_audit_trim.py",
    ("audit", "strongroom audit export old.jsonl"): "tests/slow/simulated/test_audit_trim.py",
    (
        "certificates",
        "strongroom-agent spiffe --files",
    ): "tests/unit/agent/features/spiffe/test_server.py",
    **{
        (f"certificates#{place}", ""): "tests/systems/applications/test_mutual_tls.py"
        for place in ("let-red-talk-only-to-red", "find-a-certificates-node")
    },
    ("nodes#use-a-trust-token", "strongroom"): "tests/processes/e2e/test_node_return.py",
    ("certificates", "strongroom ca rotate"): "tests/processes/e2e/test_authority_rotation.py",
    ("grow", "sudo strongroom setup --advertise"): "tests/systems/year/test_year.py",
    ("upgrade#after-a-new-python", ""): "tests/systems/year/test_year.py",
    ("grow", "strongroom operator add ada"): "tests/processes/e2e/test_first_admin.py",
    ("grow", "strongroom operator enrol"): "tests/processes/e2e/test_first_admin.py",
    ("grow", "strongroom operator rm admin"): "tests/processes/e2e/test_first_admin.py",
    **{(place, ""): "tests/processes/e2e/test_pages_in_dev.py" for place in GUIDE_IN_DEV},
    ("automate", ""): "tests/processes/e2e/test_automate.py",
    ("swarm", ""): "tests/processes/e2e/test_pages_in_dev.py",
    **{
        (f"hooks#{place}", ""): "tests/processes/e2e/test_pages_in_dev.py"
        for place in ("try-it-with-redis", "postgresql", "mariadb", "redis")
    },
    ("imports#import", ""): "tests/processes/e2e/test_command_line.py",
    ("teams#give-a-team-access", ""): "tests/processes/e2e/test_command_line.py",
    ("teams#set-quotas-with-projects", ""): "tests/processes/e2e/test_command_line.py",
    ("troubleshoot#logs", "strongroom"): "tests/processes/e2e/test_service_logs.py",
    ("compose#move-a-projects-passwords", ""): "tests/systems/containers/test_main_path.py",
    ("small-cluster#unlock-without-a-person", ""): "tests/systems/containers/test_year.py",
    ("small-cluster#hooks", ""): "tests/systems/containers/test_year.py",
    ("small-cluster#restore-in-place", ""): "tests/systems/containers/test_year.py",
    **{
        (f"compose#{place}", ""): "tests/systems/containers/test_installed_with_docker.py"
        for place in ("install-for-permanent-use", "switch-installations")
    },
    **{
        (place, ""): "tests/systems/containers/test_everyday_docker.py"
        for place in ("compose#stop-all-containers-for-a-backup", "small-cluster#remove-a-hook")
    },
    ("small-cluster#stop", ""): "tests/systems/containers/test_good_guest.py",
    ("small-cluster#uninstall", ""): "tests/systems/containers/test_uninstall.py",
    ("adopt#go-back-to-plain-compose", ""): "tests/systems/containers/test_uninstall.py",
    ("compose", ""): "tests/systems/containers/test_your_own_compose.py",
    ("small-cluster", ""): "tests/systems/containers/test_your_own_compose.py",
    ("teach-a-class", ""): "tests/systems/containers/test_lab_image.py",
    ("signed-images#sign-with-cosign", ""): "tests/processes/e2e/test_image_commands.py",
    ("signed-images", ""): "tests/systems/containers/test_signed_images_page.py",
    ("adopt", ""): "tests/systems/containers/test_adopt.py",
    ("backup#2-admit-operators-and-keys", ""): "tests/processes/e2e/test_restored_rights.py",
    **{
        (place, ""): "tests/systems/containers/test_host_agent_leaves.py"
        for place in (
            "install#uninstall",
            "troubleshoot#docker-is-slow-while-the-agent-is-stopped",
            "troubleshoot#docker-is-slow-after-an-uninstall",
        )
    },
    ("nodes#a-reinstalled-machine", ""): "tests/systems/other_software/test_setup.py",
    ("backup#rotate-passwords", ""): "tests/systems/year/test_year.py",
    ("backup#restore", "sudo"): "tests/systems/year/test_year.py",
    ("backup#restore", ""): "tests/processes/e2e/test_restore_running_nodes.py",
    ("backup#restore-without-systemd", ""): "tests/processes/e2e/test_restore_running_nodes.py",
    ("backup#create-a-backup", "strongroom"): "tests/processes/e2e/test_command_line.py",
    ("disasters#back-up-without-a-majority", ""): "tests/processes/e2e/test_command_line.py",
    ("imports#get-your-values-out", ""): "tests/processes/e2e/test_command_line.py",
    ("clients#docker", ""): "tests/systems/containers/test_docker_command.py",
    ("clients#vault-and-openbao", ""): "tests/processes/e2e/test_vault_clients.py",
    ("teams#keep-teams-apart", ""): "tests/processes/e2e/test_reserve_nodes.py",
    ("teams#remove-somebody-who-left", ""): "tests/processes/e2e/test_somebody_leaves.py",
    ("managers#split-an-unlock-key", ""): "tests/systems/other_software/test_split_unlock_key.py",
    ("managers#unlock-keys", "strongroom"): "tests/slow/simulated/test_unlock_keys.py",
    ("undo", ""): "tests/processes/e2e/test_undo.py",
    ("sign-on#connect-a-provider", "strongroom"): "tests/processes/e2e/test_sign_on.py",
    ("sign-on#active-directory", ""): "tests/servers/features/sign_on/ldap/test_presets.py",
    ("sign-on#connect-ldap-or-active-directory", "strongroom"): "tests/processes/e2e/test_ldap.py",
    ("dev#scripts-and-ci", ""): "tests/processes/e2e/test_dev.py",
    ("troubleshoot", ""): "tests/processes/e2e/test_troubleshoot.py",
    ("clients#web-page", "strongroom ui"): "tests/processes/e2e/test_ui.py",
    ("clients#web-page", "ssh"): "tests/processes/e2e/test_ui.py",
    ("clients#make-changes-in-the-browser", "strongroom ui"): "tests/processes/e2e/test_ui_edit.py",
    ("clients#the-page-in-containers", "docker"): "tests/systems/containers/test_page.py",
    ("upgrade#upgrade-a-cluster", "strongroom upgrade finish"): "tests/processes/release",
    ("disasters#replace-a-key-that-was-on-the-disk", ""): "tests/systems/machine",
    ("upgrade#go-back", ""): "tests/systems/year/test_going_back.py",
    ("upgrade#upgrade-the-small-cluster", ""): "tests/systems/containers/test_year.py",
    ("upgrade#a-lab-of-030-or-earlier", ""): "tests/systems/containers/test_upgrade.py",
}
"""Maps (page or section, command prefix) to a test, for commands that need a special setup.

Nothing checks that the test reads the command from the page. Some have their own copy, so look at
the test when you change such a command.
"""


def read_page_commands(place: str) -> list[str]:
    """Return the shell commands of a how-to page or section, with continuation lines joined."""
    text = read_section(PAGES, place)
    found = []
    for kind, block in re.findall(r"^```(console|sh)\n(.*?)^```", text, re.DOTALL | re.MULTILINE):
        joined = re.sub(r"\\\n\s*", "", block)
        prompt = r"^[#$] (.*)$" if kind == "console" else r"^(.+)$"
        found += re.findall(prompt, joined, re.MULTILINE)
    return [command.strip() for command in found]


def find_covering_test(place: str, command: str) -> str:
    """Return the file that tests a documented command, or "" if test_how_tos.py must run it."""
    for start, test in MACHINE_ONLY.items():
        if command.startswith(start):
            return test
    for (where, start), test in ELSEWHERE.items():
        is_there = where == place or (
            where.partition("#")[0] == place.partition("#")[0]
            and command in read_page_commands(where)
        )
        if is_there and command.startswith(start):
            return test
    return ""
