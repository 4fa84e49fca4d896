"""Tests `strongroom context export` against a manager with canned responses."""

from tests.unit.cli.fixtures import authority, context, files, home, manager, run

__all__ = ["authority", "context", "files", "home", "manager", "run"]  # fixtures of the commands


def test_context_export_writes_certificates_key_and_env_file_for_docker(
    run, manager, context, tmp_path
):
    manager.on("GET /v1/authorities/control/anchors", (200, {"anchors": ["first\n", "second\n"]}))
    bundle = tmp_path / "bundle"
    assert run("context", "export", "--docker", str(bundle)).code == 0
    assert (bundle / "ca.pem").read_text() == "first\nsecond\n"
    assert (bundle / "cert.pem").read_text() == context.chain_pem
    assert (bundle / "key.pem").read_bytes() == context.key_pem.reveal()
    assert (bundle / "key.pem").stat().st_mode & 0o777 == 0o600
    assert f"DOCKER_HOST=tcp://{manager.endpoint}\n" in (bundle / "env.sh").read_text()
