"""The first admin's key is made on a manager, and moves away from it by the commands that `init`
and the manual name."""

import json
import re

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import running_cluster
from tests.harness.documentation.how_to_pages import commands_of
from tests.harness.training.lab_place import REPOSITORY

PAGE = REPOSITORY / "docs/how-to/grow.md"


def test_the_first_admins_key_moves_to_another_machine() -> None:
    with running_cluster(agents=0) as cluster:
        manager = cluster.add_manager()
        way = ("--admin-socket", str(manager.admin_socket))
        here, there = (CommandLine(cluster.base / name) for name in ("here", "there"))
        key = here.home / "unlock.key"
        said = here.ok("init", "--engine", "sqlite", "--unlock-key-file", str(key), *way)
        told = re.findall(r"^  (\w+): +(strongroom .*)$", said, re.MULTILINE)
        assert [place for place, _ in told] == ["here", "elsewhere"]
        page = commands_of("grow#move-the-first-admins-key")
        typed = [one for _, line in told for one in line.replace("NAME", "ada").split(" && ")]
        address = manager.join
        assert page == [one.replace(address, "10.0.0.1:7444") for one in typed]

        def left_behind() -> set[str]:
            words = (
                "--data-dir",
                str(manager.base / "data"),
                "--run-dir",
                str(manager.base / "run"),
            )
            done = here.run("doctor", *words, "--format", "json")
            details = [one["detail"].replace("`", "") for one in json.loads(done.stdout)]
            return {word for one in details for word in one.split() if str(here.home) in word}

        context = here.home / "strongroom/contexts/default.json"
        add, enrol, remove = (one.split()[1:] for one in typed)
        here.ok(*add)
        token = here.home / "ada.token"
        assert left_behind() == {str(key), str(token), str(context)}
        there.ok(*enrol[:-1], str(token))
        assert "no enrolled admin" not in there.run(*remove).stderr
        (accept,) = re.findall(r"`(strongroom operator accept .*?)`", PAGE.read_text())
        assert "operator accept" in there.run("status").stdout
        there.ok(*accept.split()[1:])
        assert "operator accept" not in there.run("status").stdout
        assert there.ok("operator", "ls", "-q") == "ada\n"
        assert here.run("operator", "ls").code == 3, "the key on the manager opens nothing"
        here.ok("context", "rm", "default")
        key.unlink()
        token.unlink()
        assert left_behind() == set()
