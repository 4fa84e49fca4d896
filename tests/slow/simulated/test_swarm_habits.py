"""Flags and commands that Docker Swarm users know deliver the expected files."""

import re

import pytest

from tests.harness.documentation.how_to_pages import PAGES
from tests.harness.documentation.pages import read_section
from tests.harness.simulation.user import admin, cluster, get_admin_socket

__all__ = ["admin", "cluster"]  # fixtures


def read_files(cluster, service):
    return {file.name: file.read_bytes() for file in cluster.agents[0].mount(service).glob("[!.]*")}


@pytest.mark.parametrize("kind", ["secret", "config"])
def test_detaching_a_secret_or_config_prefers_a_match_by_name_to_a_match_by_file_name(
    cluster, admin, kind
):
    admin.run_ok(f"{kind} create key", b"old")
    admin.run_ok(f"{kind} create next", b"new")
    both = f"--{kind} source=key,target=before --{kind} source=next,target=/run/secrets/key"
    admin.run_ok("service create shop")
    for names, expected in {
        "key": {"key": b"new"},
        "key key": {"key": b"new"},
        "before": {"key": b"new"},
        "/run/secrets/key": {"before": b"old"},
    }.items():
        admin.run_ok(f"service update shop {both}")
        admin.run_ok("service update shop" + "".join(f" --{kind}-rm {n}" for n in names.split()))
        assert read_files(cluster, "shop") == expected, names


def test_secret_target_path_must_be_directly_inside_the_run_secrets_directory(cluster, admin):
    for target in ("/etc/site.conf", "/run/secrets/", "/run/secrets/../x", "/run/secrets/a/b"):
        admin.run_failing(1, f"service update web --secret-add source=db,target={target}")
        assert "subpath" in admin.message
    assert read_files(cluster, "web") == {"db": b"one"}


def test_commands_in_the_swarm_migration_guide_succeed(cluster, admin, tmp_path):
    commands = re.findall(r"`strongroom ([^`]+)`", read_section(PAGES, "swarm#commands"))
    assert len(commands) > 10
    for command in commands:
        if command == "unlock":
            admin.run_ok(
                f"unlock --admin-socket {get_admin_socket(cluster)}", cluster.unlock_key.encode()
            )
        elif command == "ca rotate root":
            admin.run_ok(f"{command} --yes")  # there is no terminal for its question
        elif command.startswith("key unlock"):  # nor for showing the key
            admin.run_ok(f"{command} --output {tmp_path / command.split()[-1]}.key")
        elif command.endswith(" ID"):
            admin.run_ok(command.replace("ID", admin.run_ok("token ls -q").split()[0]))
        else:
            admin.run_ok(command)
