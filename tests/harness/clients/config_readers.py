"""Programs that read configuration files: docker compose, systemd and Java."""

import json
import shutil
import subprocess
from base64 import b64decode
from pathlib import Path

import pytest

from tests.harness.host.systemd import user_systemd
from tests.harness.servers.etcd_cluster import TOOLS

_JAVA_READER = """
import java.nio.charset.StandardCharsets;
import java.nio.file.*;
import java.util.*;

class PrintProperties {
    public static void main(String[] arguments) throws Exception {
        Properties fromBytes = new Properties(), fromText = new Properties();
        fromBytes.load(Files.newInputStream(Path.of(arguments[0])));
        fromText.load(Files.newBufferedReader(Path.of(arguments[0])));
        if (!fromBytes.equals(fromText)) throw new AssertionError("Latin-1 and UTF-8 differ");
        for (String name : fromBytes.stringPropertyNames()) {
            byte[] value = fromBytes.getProperty(name).getBytes(StandardCharsets.UTF_8);
            System.out.println(name + "=" + Base64.getEncoder().encodeToString(value));
        }
    }
}
"""


def require_compose() -> Path:
    """Return the path of docker compose 2, or skip the test if it is not unpacked."""
    program = TOOLS / "compose" / "usr" / "bin" / "docker-compose"
    if not program.exists():
        pytest.skip("no docker compose 2; run tools/unpack_tools.sh --compose")
    return program


def build_path_with_compose(directory: Path) -> str:
    """Return a PATH with compose 2 but without `docker`, so the host's Docker is never called."""
    (directory / "docker-compose").symlink_to(require_compose())
    for name in ("printf", "printenv"):
        (directory / name).symlink_to(str(shutil.which(name)))
    return str(directory)


def read_by_compose(content: bytes, directory: Path) -> dict[str, str]:
    """Return the variables that docker compose 2 gives a container with this `env_file`."""
    program = require_compose()
    (directory / "app.env").write_bytes(content)
    (directory / "compose.yaml").write_text("services: {app: {image: app, env_file: app.env}}")
    command = [program, "--project-name", "app", "config", "--format", "json"]
    done = subprocess.run(command, cwd=directory, env={}, capture_output=True, check=False)
    assert done.returncode == 0
    assert done.stderr == b""
    variables = json.loads(done.stdout)["services"]["app"]["environment"]
    # The output is a compose file again, so each dollar is doubled.
    return {name: value.replace("$$", "$") for name, value in variables.items()}


def read_by_systemd(content: bytes, directory: Path) -> dict[str, str]:
    """Return the variables of a unit with this `EnvironmentFile=`, systemd's own included."""
    file, output = directory / "environment", directory / "output"
    file.write_bytes(content)
    with user_systemd(directory) as systemd:
        systemd.ok(
            "systemd-run", "--user", "--wait", "--quiet", "-p", f"EnvironmentFile={file}",
            "-p", f"StandardOutput=file:{output}", "env", "-0",
        )  # fmt: skip
    return dict(entry.split("=", 1) for entry in output.read_bytes().decode().split("\0")[:-1])


def read_by_java(content: bytes, directory: Path) -> dict[str, str]:
    """Return the properties that Java parses from `content`, read both as bytes and as text."""
    if shutil.which("javac") is None:
        pytest.skip("no Java compiler; install Debian's package default-jdk-headless")
    (directory / "app.properties").write_bytes(content)
    (directory / "PrintProperties.java").write_text(_JAVA_READER)
    command = ["java", "PrintProperties.java", "app.properties"]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    pairs = (line.split("=", 1) for line in done.stdout.splitlines())
    return {name: b64decode(value).decode() for name, value in pairs}
