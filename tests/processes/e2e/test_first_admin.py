"""Move admin access off the manager's machine, with the commands that `init` and the manual
give."""

import json
import re

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import running_cluster
from tests.harness.documentation.how_to_pages import read_page_commands
from tests.harness.training.lab_place import REPOSITORY

PAGE = REPOSITORY / "docs/how-to/grow.md"


def test_commands_printed_by_init_move_admin_access_to_another_machine() -> None:
    with running_cluster(agents=0) as cluster:
        manager = cluster.add_manager()
        as_root = ("--admin-socket", str(manager.admin_socket))
        here, there = (CommandLine(cluster.base / name) for name in ("here", "there"))
        key = here.home / "unlock.key"
        output = here.ok(
            "init", "--engine", cluster.engine, "--unlock-key-file", str(key), *as_root
        )
        advice = re.findall(r"^  (\w+): +(strongroom .*)$", output, re.MULTILINE)
        assert [place for place, _ in advice] == ["here", "elsewhere"]
        page = read_page_commands("grow#move-the-first-admins-key")
        typed = [
            command for _, line in advice for command in line.replace("NAME", "ada").split(" && ")
        ]
        address = manager.join
        assert page == [command.replace(address, "10.0.0.1:7444") for command in typed]

        def find_leftover_credentials() -> set[str]:
            words = (
                "--data-dir",
                str(manager.base / "data"),
                "--run-dir",
                str(manager.base / "run"),
            )
            done = here.run("doctor", *words, "--format", "json")
            details = [check["detail"].replace("`", "") for check in json.loads(done.stdout)]
            return {word for detail in details for word in detail.split() if str(here.home) in word}

        context = here.home / "strongroom/contexts/default.json"
        add, enrol, remove = (command.split()[1:] for command in typed)
        here.ok(*add)
        token = here.home / "ada.token"
        assert find_leftover_credentials() == {str(key), str(token), str(context)}
        there.ok(*(str(token) if word == token.name else word for word in enrol))
        assert there.run(*remove).code == 0
        (accept,) = re.findall(r"`(strongroom operator accept .*?)`", PAGE.read_text())
        assert "operator accept" in there.run("status").stdout
        there.ok(*accept.split()[1:])
        assert "operator accept" not in there.run("status").stdout
        assert there.ok("operator", "ls", "-q") == "ada\n"
        assert here.run("operator", "ls").code == 3, "the key on the manager opens nothing"
        here.ok("context", "rm", "default")
        key.unlink()
        token.unlink()
        assert find_leftover_credentials() == set()
