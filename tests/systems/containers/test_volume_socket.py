"""A container reads secrets through the Vault-compatible API on the socket in its volume."""

import json
import os

from tests.harness.clusters.running import wait_until

IMAGE = os.environ["BASE_IMAGE"]
STACK = f"""
version: "2.4"
services:
  app:
    image: {IMAGE}
    container_name: reader
    user: "999"
    cap_drop: [ALL]
    command: [sleep, infinity]
    stop_signal: SIGKILL
    network_mode: none
    volumes: ["files:/run/secrets:ro"]
volumes:
  files:
    driver: strongroom
    driver_opts: {{service: reader, socket: "true", uid: "999", mode: "0400"}}
"""
CLIENT = """
import http.client, socket, sys
connection = http.client.HTTPConnection("localhost")
connection.sock = socket.socket(socket.AF_UNIX)
connection.sock.connect("/run/secrets/.workload.sock")
connection.request(*sys.argv[1:])
print(connection.getresponse().read().decode())
"""


def send_request(machine, request, user=999):
    return machine.run(f"docker exec -i -u {user} reader python3 - {request}", CLIENT)


def read_value(machine):
    done = send_request(machine, "GET /v1/secret/data/myapp/db")
    return json.loads(done.stdout or "{}").get("data", {}).get("data", {}).get("value")


def test_container_reads_secrets_over_the_volume_socket_across_agent_restarts(machine):
    machine.ok("strongroom secret create myapp.db -", "one")
    machine.ok("strongroom secret create others -", "not for it")
    machine.ok("strongroom service create reader --secret myapp.db")
    machine.ok("strongroom service create neighbour --secret others")
    (machine.directory / "docker-compose.yml").write_text(STACK)
    machine.ok("docker-compose -p reader up -d")
    started = machine.state("reader")["StartedAt"]

    assert json.loads(send_request(machine, "POST /v1/auth/approle/login").stdout)["auth"][
        "client_token"
    ]
    assert read_value(machine) == "one"
    assert json.loads(send_request(machine, "GET /v1/secret/data/others").stdout) == {"errors": []}
    assert (
        "PermissionError" in send_request(machine, "GET /v1/secret/data/myapp/db", user=1000).stderr
    )

    for signal in ("TERM", "KILL"):
        machine.stop_agent(signal)
        assert read_value(machine) is None
        machine.start_agent()
        wait_until(lambda: read_value(machine), "the socket answers again")
        machine.ok("strongroom secret rotate myapp.db -", signal)
        assert (
            read_value(machine)
            == machine.ok("docker exec reader cat /run/secrets/myapp.db")
            == signal
        )
    assert machine.state("reader")["StartedAt"] == started
    machine.ok("docker-compose -p reader down -v")
