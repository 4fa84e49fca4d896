"""The manual's systemd path unit reloads Debian's nginx when a secret changes."""

import re

import pytest

from tests.harness.clusters.running import wait_until
from tests.harness.documentation.how_to_pages import PAGES, SETUP
from tests.harness.documentation.pages import read_section

pytestmark = pytest.mark.needs_root

NGINX = """
user root;
pid /run/nginx.pid;
events {}
http { server { listen 127.0.0.1:80; include /run/secrets/response; } }
"""
ROTATIONS = 8
"""More than the five starts that systemd allows by default."""


def list_blocks(place, language):
    return re.findall(rf"```{language}\n(.*?)```", read_section(PAGES.parent, place), re.DOTALL)


def write_file(machine, path, text):
    machine.ok(f"sudo install -D -m 644 /dev/stdin {path}", text.encode())


def store_response(machine, verb, text):
    machine.ok(f"strongroom secret {verb} response", f"return 200 {text};".encode())


def wait_for_response(machine, text):
    wait_until(
        lambda: machine.run("curl -s http://127.0.0.1").stdout.decode() == text,
        f"nginx responds with {text}",
    )


def start_nginx(machine):
    (drop_in,) = list_blocks("how-to/services#packaged-daemons", "ini")
    drop_in = drop_in.replace("secrets/db", "secrets/web")
    write_file(machine, "/etc/systemd/system/nginx.service.d/override.conf", drop_in)
    write_file(machine, "/etc/nginx/nginx.conf", NGINX)
    machine.ok("sudo mkdir -p /var/log/nginx /var/lib/nginx && sudo systemctl enable --now nginx")


def test_nginx_reloads_after_every_rotation_and_also_after_a_reboot(machine):
    # With a longer default interval, a slow machine would reach the limit too.
    write_file(machine, "/etc/systemd/system.conf", "[Manager]\nDefaultStartLimitIntervalSec=1h\n")
    machine.ok(f"{SETUP} --unlock systemd --unlock-key-file unlock.key")
    store_response(machine, "create", "first")
    machine.ok("strongroom service create web --secret response")
    start_nginx(machine)
    recipe = "design/exec#units-of-other-programs"
    for unit in list_blocks(recipe, "ini"):
        write_file(machine, unit.splitlines()[0].removeprefix("# "), unit)
    machine.ok(*list_blocks(recipe, "sh"))
    wait_for_response(machine, "first")

    for number in range(ROTATIONS):
        store_response(machine, "rotate", f"value-{number}")
        wait_for_response(machine, f"value-{number}")

    machine.reboot()
    wait_for_response(machine, f"value-{ROTATIONS - 1}")
    store_response(machine, "rotate", "last")
    wait_for_response(machine, "last")
