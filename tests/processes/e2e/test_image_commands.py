"""Test the image signing commands against a real manager, with the real ssh-keygen and cosign.

tests/systems/containers/test_signed_images_page.py runs the commands that need Docker.
"""

import json
import os
import pty
import re
import subprocess
from pathlib import Path

import pytest

from tests.harness.clients.signing import VECTORS, SshSigner, make_digest
from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import SCRIPTS, Process, running_cluster, wait_until
from tests.harness.documentation.how_to_pages import read_page_commands
from tests.harness.servers.registry import REGISTRY, push_image, running_registry

COSIGN = Path(__file__).parents[3] / ".tools/cosign/bin/cosign"
RITA = ("--context", "rita")
DOCKER = """#!/bin/sh
case $* in
*--platform=linux/arm/v7*) [ -n "$MANIFEST" ] && echo "$MANIFEST" ;;
*) echo '[{"Id": "'"$INDEX"'", "Os": "linux", "Architecture": "arm", "Variant": "v7",
    "Descriptor": {"mediaType": "application/vnd.oci.image.index.v1+json"}}]' ;;
esac
"""


@pytest.fixture(scope="module")
def shell():
    """An admin's shell, which can also run commands as the operator `rita`.

    She belongs to the team `release`, and has an SSH key for signing container images.
    """
    with running_cluster() as cluster:
        (manager,) = cluster.managers
        made = CommandLine(cluster.base / "shell")
        made.env["PATH"] = f"{SCRIPTS}:{COSIGN.parent}:{made.env['PATH']}"
        made.env.pop("SSH_AUTH_SOCK", None)
        made.ok("operator", "renew", "admin", "--admin-socket", str(manager.admin_socket))
        made.ok("operator", "add", "rita", "--role", "member", "--output", "token")
        made.ok("team", "create", "release", "--member", "rita", "--grant", "app=shop:view")
        made.ok("operator", "enrol", "--manager", manager.join, "--token-file", "token", *RITA)
        SshSigner(made.home / "release-key")
        made.ok(*RITA, "operator", "signing-key", "add", "release-key.pub")
        made.ok("secret", "create", "key", "-", stdin=b"value")
        made.ok("service", "create", "db", "--secret=key", "--signed-by=release", "--detach")
        yield made


def is_admitted(shell, image, service="db"):
    done = shell.run("image", "check", image, "--service", service)
    assert done.code == 0 or "lacks a signature of" in done.stderr, done
    return done.code == 0


def run_with_terminal_reply(shell, reply, *words):
    """Run a command on a terminal, type `reply` at its prompt, and return its exit code."""
    keyboard, terminal = pty.openpty()
    try:
        os.write(keyboard, reply + b"\n")
        return subprocess.run(
            [SCRIPTS / "strongroom", *words],
            stdin=terminal, capture_output=True, env=shell.env, timeout=120, check=False,
        ).returncode  # fmt: skip
    finally:
        os.close(keyboard)
        os.close(terminal)


def test_image_signature_stays_valid_until_the_user_confirms_its_withdrawal(shell):
    image, other = make_digest("first"), make_digest("other")
    assert "lacks a signature of release" in shell.refused(
        1, "image", "check", image, "--service=db"
    )
    sign = (*RITA, "image", "sign", "--ssh-key", "release-key")
    signature = shell.json(*sign, f"shop/db@{image}")
    assert shell.json(*sign, f"shop/db@{image}")["id"] == signature["id"]
    shell.ok(*sign, other)
    assert "shop/db" in shell.ok("image", "ls", image)
    assert shell.ok("image", "ls", image, "-q").split() == [signature["id"]]

    assert signature["id"] in shell.ok("image", "withdraw", image, "--dry-run")
    unconfirmed = shell.run("image", "withdraw", image, stdin=b"y\n")
    assert unconfirmed.code == 1
    assert "add --yes" in unconfirmed.stderr
    assert run_with_terminal_reply(shell, b"", "image", "withdraw", image) == 1
    shell.refused(2, "image", "withdraw", "--yes")
    shell.refused(2, "image", "withdraw", image, "--signer=", "--yes")
    assert is_admitted(shell, image)
    assert run_with_terminal_reply(shell, b"y", "image", "withdraw", image) == 0
    assert is_admitted(shell, image) is False
    assert is_admitted(shell, other) is True
    assert shell.json("image", "ls", image, "--withdrawn")[0]["withdrawn_by"] == "admin"


def test_rebuilt_image_stays_allowed_until_all_its_signatures_are_withdrawn(shell, tmp_path):
    """Rebuilding an unchanged image gives it a new index digest but the same manifest, so a
    signature of any earlier build also covers the new build.

    This test fakes the `docker` command. The tests in tests/systems/new_docker use real Docker.
    """
    (tmp_path / "docker").write_text(DOCKER)
    (tmp_path / "docker").chmod(0o755)

    def after_build(index, manifest):
        path = f"{tmp_path}:{shell.env['PATH']}"
        variables = {"PATH": path, "INDEX": make_digest(index), "MANIFEST": manifest}
        return CommandLine(shell.home, shell.env | variables)

    sign = (*RITA, "image", "sign", "built", "--ssh-key", "release-key")
    assert "Docker 28.1" in after_build("0", "").run(*sign).stderr
    first, second, third = (after_build(index, make_digest("manifest")) for index in "123")
    assert first.run(*sign).stderr == second.run(*sign).stderr == ""
    unsigned = shell.run("image", "withdraw", make_digest("3"), "--yes")
    assert unsigned.code == 1
    assert "cannot tell" in unsigned.stderr
    warnings = shell.run("image", "withdraw", make_digest("2"), "--yes").stderr
    assert "cannot tell" in warnings
    assert is_admitted(third, "built")
    (advice,) = re.findall(r"`strongroom (image withdraw .*?)`", warnings)
    shell.ok(*advice.split(), "--yes")
    assert not is_admitted(third, "built")


def test_image_signatures_stay_valid_after_their_signing_key_is_removed(shell):
    """Signatures become invalid only when `image withdraw` is run.

    The test also checks signing with a passphrase-protected SSH key, directly and through
    ssh-agent.
    """
    signer = SshSigner(shell.home / "locked-key", "ecdsa", passphrase="open sesame")
    add = (*RITA, "operator", "signing-key", "add", "-", "-q")
    assert shell.ok(*add, stdin=signer.public_key.encode()).strip() == signer.fingerprint
    askpass = shell.home / "askpass"
    askpass.write_text("#!/bin/sh\necho open sesame\n")
    askpass.chmod(0o700)
    asking = {"SSH_ASKPASS": str(askpass), "SSH_ASKPASS_REQUIRE": "force"}
    typed, by_agent = make_digest("passphrase"), make_digest("agent")
    CommandLine(shell.home, shell.env | asking).ok(
        *RITA, "image", "sign", typed, "--ssh-key", "locked-key"
    )

    socket = shell.home / "agent.sock"
    with_agent = CommandLine(shell.home, shell.env | {"SSH_AUTH_SOCK": str(socket)})
    agent = Process("agent", ["ssh-agent", "-D", "-a", str(socket)], shell.home / "log", shell.env)
    agent.start()
    try:
        adding = CommandLine(shell.home, with_agent.env | asking)
        wait_until(lambda: adding.run_program("ssh-add", "locked-key").code == 0, "ssh-add")
        signer.path.unlink()
        with_agent.ok(*RITA, "image", "sign", by_agent, "--ssh-key", "locked-key.pub")
    finally:
        agent.kill()

    removed = shell.run(*RITA, "operator", "signing-key", "rm", signer.fingerprint)
    assert f"image withdraw --key {signer.fingerprint}" in removed.stderr
    assert is_admitted(shell, typed)
    withdrawn = shell.json("image", "withdraw", "--key", signer.fingerprint, "--yes")["signatures"]
    assert sorted(signature["digests"] for signature in withdrawn) == sorted([[typed], [by_agent]])
    assert not is_admitted(shell, by_agent)


def test_private_key_passed_by_mistake_is_neither_sent_to_a_manager_nor_printed(shell):
    private = (shell.home / "release-key").read_text()
    # A command that reached for a manager would complain of the context.
    nowhere = ("--context", "absent")
    for words, message in (
        ((*nowhere, "operator", "signing-key", "add", "release-key"), "this is a private key"),
        ((*nowhere, "image", "add", "release-key"), "this is a private key"),
        ((*nowhere, "image", "add", "--", private), "cannot be read"),
        ((*RITA, "image", "sign", make_digest("x"), f"--ssh-key={private}"), "is not found"),
    ):
        errors = shell.refused(1, *words)
        assert message in errors
        assert not any(line in errors for line in private.splitlines())


def test_image_sign_links_to_the_manual_if_docker_or_ssh_keygen_is_not_installed(shell):
    bare = CommandLine(shell.home, shell.env | {"PATH": str(shell.home)})
    for image, program in (("postgres:17", "docker"), (make_digest("x"), "ssh-keygen")):
        errors = bare.refused(1, *RITA, "image", "sign", image, "--ssh-key", "release-key")
        assert f"program {program} is not found" in errors
        assert "#without-docker-or-ssh-keygen" in errors


def test_signatures_that_are_altered_or_from_unknown_keys_are_refused_and_audited(shell):
    image = VECTORS["digest"]
    changed = VECTORS["ssh"]["rsa"]["document"].replace(image, "latest")
    for document, message in (
        (VECTORS["cosign"]["bundle"], "signing key"),
        (changed, "not a list of digests"),
    ):
        assert message in shell.refused(1, *RITA, "image", "add", "-", stdin=document.encode())
    assert not is_admitted(shell, image)

    def count_refusals():
        """Return how many image signatures were refused, by summing the counts in the audit log."""
        lines = shell.ok("audit", "query", "--format=json").splitlines()
        return sum(json.loads(line)["count"] for line in lines if "_signature: " in line)

    wait_until(lambda: count_refusals() >= 2, "both refusals in the audit")


def test_signing_policies_can_be_set_shown_and_removed(shell):
    image = make_digest("unsigned")
    shell.ok("secret", "create", "guarded", "--generate=password", "--signed-by=release")
    shell.ok("service", "create", "web", "--secret=guarded", "--detach")
    assert "signed by: release" in shell.ok("secret", "inspect", "guarded")
    assert shell.json("service", "inspect", "web")["signed_by"] == ["release"]
    shell.ok("secret", "update", "guarded", "--signed-by-rm=release", "--dry-run")
    assert not is_admitted(shell, image, "web")
    shell.ok("secret", "update", "guarded", "--signed-by-rm=release", "--keep=3")
    assert shell.json("secret", "inspect", "guarded")["keep"] == 3

    for words, message in (
        (("create", "web", "--signed-by=release"), "exists already"),
        (("update", "wbe", "--signed-by=release"), "no service wbe"),
        (("update", "web", "--signed-by=absent"), "no team"),
        (("update", "web", "--rollback", "--signed-by=release"), "no other changes"),
    ):
        assert message in shell.refused(1, "service", *words)
    shell.refused(3, *RITA, "service", "update", "web", "--signed-by=release")
    assert is_admitted(shell, image, "web")

    shell.ok("service", "update", "web", "--signed-by=release", "--replicas=2", "--detach")
    assert shell.json("service", "inspect", "web")["spec"]["replicas"] == 2
    assert not is_admitted(shell, image, "web")
    shell.ok("service", "rm", "web")
    assert shell.ok("image", "policies", "-q").split() == ["db", "web"]
    shell.ok("service", "update", "web", "--signed-by-rm=release")
    assert shell.ok("image", "policies", "-q").split() == ["db"]


@pytest.mark.skipif(not (COSIGN.exists() and REGISTRY.exists()), reason="no cosign or registry")
def test_cosign_signatures_are_accepted_only_in_the_documented_format(shell):
    with running_registry(shell.home) as address:
        signed, scanned = (push_image(address, "db", author) for author in ("signed", "scanned"))
        # Nothing listens at the proxy, which Go does not use for loopback: no request can leave.
        proxies = dict.fromkeys(("HTTP_PROXY", "HTTPS_PROXY"), "http://127.0.0.1:1")
        variables = {"IMAGE": f"{address}/db", "DIGEST": signed, "COSIGN_PASSWORD": "password"}
        env = {"PATH": shell.env["PATH"], **proxies, **variables}
        typing = CommandLine(shell.home, env)

        def type_command(command):
            done = typing.run_program("bash", "-c", command)
            assert done.code == 0, (command, done)

        assert not is_admitted(shell, signed)
        for command in read_page_commands("signed-images#sign-with-cosign"):
            type_command(command)
        assert is_admitted(shell, f"{address}/db@{signed}")

        (shell.home / "scan.json").write_text('{"result": "failed"}')
        flags = "--key cosign.key --tlog-upload=false --use-signing-config=false"
        image = f"$IMAGE@{scanned}"
        for command, message in (
            (f"attest {flags} --predicate scan.json --bundle out {image}", "attestation"),
            (f"sign-blob {flags} --bundle out scan.json", "signs a file"),
            (f"sign {flags} --new-bundle-format=false --output-signature out {image}", "cosign 2"),
        ):
            type_command(f"cosign {command}")
            assert message in shell.refused(1, *RITA, "image", "add", "out")
        assert not is_admitted(shell, scanned)
