"""The unmodified Docker CLI manages a cluster, as docs/how-to/clients.md#docker describes."""

import json
import subprocess
import time

from tests.harness.clients.docker_bundle import start_cluster_with_operator
from tests.harness.clusters.command_line import SCRIPTS
from tests.harness.containers.machine import DOCKER
from tests.harness.documentation.how_to_pages import read_page_commands


def test_docker_cli_runs_the_documented_and_common_swarm_commands():
    with start_cluster_with_operator() as (cluster, ada):
        programs = ada.home / "bin"
        programs.mkdir()
        (programs / "docker").symlink_to(DOCKER)
        env = {**ada.env, "PATH": f"{programs}:{SCRIPTS}:{ada.env['PATH']}"}

        def sh(*lines, code=0):
            done = subprocess.run(
                ["sh", "-ec", "\n".join(lines)], env=env, cwd=ada.home, text=True,
                input="typed", capture_output=True, timeout=120, check=False,
            )  # fmt: skip
            assert done.returncode == code, done
            return done.stdout + done.stderr

        def docker(words, code=0):
            return sh(f". ~/bundle/env.sh; docker {words}", code=code).strip()

        (ada.home / "password.txt").write_text("pw")
        (ada.home / "new-password.txt").write_text("new")
        sh(*read_page_commands("clients#docker"))
        docker("secret rm db-password-2")
        cluster.create_service("web", 24_401, "db-password")
        assert cluster.agents[0].read("web", "db-password") == b"pw"
        assert cluster.ok("GET", "/v1/nodes/n1")["labels"] == {"zone": "a"}

        assert "already a secret" in docker("secret create DB-password -", code=1)
        assert "in use by service 'web'" in docker("secret rm db-password", code=1)
        assert "nope" in docker("secret inspect nope", code=1)
        docker("secret create --label team=red other -")
        assert docker("secret ls --filter label=team=red --format '{{.Name}}'") == "other"
        assert docker("secret ls --filter name=db --format '{{.Name}}'") == "db-password"
        assert json.loads(docker("secret inspect other"))[0]["Spec"] == {
            "Name": "other", "Labels": {"team": "red"},
        }  # fmt: skip
        docker("secret rm other")

        docker("config create --template-driver golang login.conf -")
        assert "typed" in docker("config inspect --pretty login.conf")
        assert docker("node ls --format '{{.Hostname}} {{.ManagerStatus}}'") == "m1 Leader\nn1"
        assert "not down" in docker("node rm n1", code=1)
        assert "web.1" in docker("service ps web")
        assert docker("service ls --format '{{.Name}} {{.Replicas}}'") == "web 1/1"
        # Docker's command sends whole seconds: "now" would leave out what this second has seen.
        until = int(time.time()) + 1
        events = docker(f"events --since 10m --until {until} --filter type=secret").splitlines()
        assert [line.split()[2] for line in events] == [
"create", "create", "remove", "create", "remove",
]  # fmt: skip
        assert "runs no containers" in docker("ps", code=1)
