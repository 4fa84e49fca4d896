"""Unlocking without a person: from a command, a file or a systemd credential, until it succeeds."""

import asyncio
import base64
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from strongroom.cluster.config import Config
from strongroom.cluster.manager.keys import unlocking
from strongroom.cluster.manager.keys.unlocking import KeySource, key_source, protection
from strongroom.cluster.manager.lifecycle import Lifecycle, State
from strongroom.cluster.manager.process import unlock_by_itself, watch_key_file
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.unlock import UnlockKey
from tests.servers.manager.lifecycles import config, founded, lifecycle, stands

__all__ = ["config"]

BY_TPM = "DHzAexF2RZGcSwvqCLwg/iAAAAABAAAADAAA"
"""The beginning of what `systemd-creds encrypt --with-key=tpm2` wrote."""


def script(path: Path, *lines: str) -> tuple[str, ...]:
    """Write a program, and return the setting that names it."""
    path.parent.mkdir(exist_ok=True)
    path.write_text("\n".join(("#!/bin/sh", *lines, "")))
    path.chmod(0o700)
    return (str(path),)


@asynccontextmanager
async def starting(config: Config) -> AsyncIterator[Lifecycle]:
    """Yield a manager that tries to unlock itself."""
    async with lifecycle(config) as life:
        trying = asyncio.create_task(unlock_by_itself(life))
        try:
            yield life
        finally:
            trying.cancel()
            await asyncio.gather(trying, return_exceptions=True)


async def failure(life: Lifecycle) -> str:
    """Return why the manager is still locked, once it has tried."""
    while not life.not_unlocked_because:  # noqa: ASYNC110  # without an event
        await asyncio.sleep(0.01)
    assert stands(life, State.LOCKED)
    return life.not_unlocked_because


async def unlocked(life: Lifecycle) -> None:
    while stands(life, State.LOCKED):  # noqa: ASYNC110  # without an event
        await asyncio.sleep(0.01)
    assert (await life.status())["not_unlocked_because"] == ""


async def reported_source(life: Lifecycle) -> tuple[str, str, bool]:
    """Return the source in the local status and in the cluster's, and whether it is called weak."""
    while "cluster" not in (status := await life.status()):  # noqa: ASYNC110  # without an event
        await asyncio.sleep(0.01)
    cluster = status["cluster"]
    is_weak = any("unlocks by itself" in finding["why"] for finding in cluster["findings"])
    return status["unlocking"]["by"], cluster["managers"][0]["unlocking"]["by"], is_weak


async def test_the_file_may_come_later(config: Config, tmp_path: Path) -> None:
    key, file = await founded(config), tmp_path / "unlock.key"
    async with starting(replace(config, unlock_key_file=file)) as life:
        assert "no such file" in await failure(life)
        assert (await life.status())["unlocks_by_itself"] is True
        file.write_text(key)
        await unlocked(life)
        file.unlink()
        assert await reported_source(life) == ("file", "file", True)


async def test_the_command_is_asked_until_it_answers(config: Config, tmp_path: Path) -> None:
    key, vault = await founded(config), tmp_path / "vault"
    command = script(tmp_path / "ask", f"exec cat {vault}")
    async with starting(replace(config, unlock_command=command)) as life:
        assert await failure(life) == "the unlock command ended with exit status 1"
        vault.write_text(key)
        await unlocked(life)


async def test_an_operator_may_be_first(config: Config, tmp_path: Path) -> None:
    key = await founded(config)
    async with starting(replace(config, unlock_key_file=tmp_path / "none")) as life:
        await failure(life)
        await life.unlock_with(UnlockKey.parse(SecretBytes(key.encode())))
        await unlocked(life)
        watching = asyncio.create_task(watch_key_file(life))
        assert await reported_source(life) == ("operator", "operator", False)
        (tmp_path / "none").write_text(key)
        await watching
        assert await reported_source(life) == ("file", "file", True)


async def test_a_repeated_failure_is_logged_once(config: Config, tmp_path: Path) -> None:
    await founded(config)
    runs = tmp_path / "runs"
    command = script(tmp_path / "ask", f"echo >>{runs}", "exit 1")
    with capture_logs() as logs:
        async with starting(replace(config, unlock_command=command)) as life:
            await failure(life)
            async with asyncio.timeout(60):
                while len(runs.read_text()) < 3:  # noqa: ASYNC110  # another process writes it
                    await asyncio.sleep(0.05)
    assert [one["event"] for one in logs].count("unlock.provider_failed") == 1


@pytest.mark.threat("T-95")
async def test_what_the_command_prints_is_told_to_nobody(config: Config, tmp_path: Path) -> None:
    canary = "SRUNLK-1-canary"
    await founded(config)
    command = script(tmp_path / "ask", f"echo {canary}", f"echo {canary} >&2")
    with capture_logs() as logs:
        async with starting(replace(config, unlock_command=command)) as life:
            assert "typing error" in await failure(life)
            status = await life.status()
    assert any(one["event"] == "unlock.provider_failed" for one in logs)
    assert canary not in repr((logs, status))


async def test_a_flood_is_no_key(config: Config, tmp_path: Path) -> None:
    await founded(config)
    command = script(tmp_path / "ask", "exec yes")
    async with starting(replace(config, unlock_command=command)) as life:
        assert "printed more than 4096 bytes" in await failure(life)


@pytest.mark.control("T-95", without="cluster/manager/keys/unlocking.py::check_program")
async def test_a_program_of_others_does_not_run_as_the_manager(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await founded(config)
    ran = tmp_path / "ran"
    command = script(tmp_path / "open" / "ask", f"touch {ran}")
    (tmp_path / "open").chmod(0o777)
    async with starting(replace(config, unlock_command=command)) as life:
        assert "writable by others" in await failure(life)
    assert not ran.exists()

    monkeypatch.setattr(unlocking, "check_program", lambda _program: None)
    async with starting(replace(config, unlock_command=command)) as life:
        await failure(life)
    assert ran.exists()


async def test_a_credential_of_systemd_unlocks(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    key = await founded(config)
    monkeypatch.setenv("CREDENTIALS_DIRECTORY", str(tmp_path))
    assert key_source(config) is KeySource.OPERATOR
    (tmp_path / "unlock-key").write_text(key)
    assert key_source(config) is KeySource.CREDENTIAL
    async with starting(config) as life:
        await unlocked(life)


@pytest.mark.parametrize(
    ("sealed", "source"),
    [
        (BY_TPM, KeySource.TPM),
        ("Whxqht+dQJax1aZeCGLxmiAAAAABAAAADAAA", KeySource.HOST_KEY),
        (base64.b64encode(bytes(40)).decode(), KeySource.CREDENTIAL),
        ("SRUNLK-1-in-clear", KeySource.CREDENTIAL),
        ("", KeySource.CREDENTIAL),
    ],
)
def test_the_sealed_credential_shows_its_keys(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sealed: str, source: KeySource
) -> None:
    monkeypatch.setenv("CREDENTIALS_DIRECTORY", str(tmp_path))
    (tmp_path / "unlock-key").touch()
    (tmp_path / "unlock-key.cred").write_text(sealed)
    assert key_source(config) is source


def test_only_a_person_protects_from_the_thief_of_a_machine() -> None:
    sealed = {one for one in KeySource if protection(one)["stolen_machine"] == "sealed"}
    assert sealed == {KeySource.OPERATOR}
    assert protection("from-a-later-release")["stolen_disk"] == "unknown"
