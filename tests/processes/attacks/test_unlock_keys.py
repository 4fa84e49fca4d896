"""An attacker gains nothing from a removed unlock key, or from an unlock key's public half."""

from collections.abc import AsyncIterator, Iterable
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from strongroom.cluster.control.operations.keys import unlock_key_entry
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.manager.membership import admission as admission_module
from strongroom.cluster.protocol.errors import IntegrityError, OpenFailed, PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal import aead, offline_key, unlock
from strongroom.cluster.seal.aead import hpke_keypair
from strongroom.cluster.seal.unlock import (
    SealKey,
    UnlockKey,
    UnlockKeyHalf,
    create_seal_file,
    open_seal_file,
    rewrite_seal_file,
)
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.steps import Replace, Write
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.entropy import SeededEntropy
from tests.servers.manager.admitting import build_admission, build_join_request
from tests.servers.manager.initialised_cluster import InitialisedCluster, initialise_cluster
from tests.unit.seal.contents import CONTENTS


@pytest.fixture
async def founded(tmp_path: Path, seed: int) -> AsyncIterator[InitialisedCluster]:
    async with initialise_cluster(tmp_path, ManualClock(), seed) as founded:
        yield founded


@pytest.mark.threat("T-90")
@pytest.mark.control("T-90", without="cluster/seal/unlock.py::SealKey.for_keys")
def test_removed_unlock_key_no_longer_decrypts_the_managers_key_file(
    tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An unlock key decrypts an inner key, which in turn decrypts the manager's key file.

    The holder of a removed unlock key may have saved that inner key, so it must be replaced too.
    """
    entropy, path = SeededEntropy(seed), tmp_path / "seal"
    left, stays = UnlockKey.generate(entropy), UnlockKey.generate(entropy)
    present = create_seal_file(path, left, CONTENTS, entropy)
    _, known = open_seal_file(path, left)

    def attack() -> bytes:
        rewrite_seal_file(path, present.for_keys([stays.half], entropy), CONTENTS, entropy)
        assert open_seal_file(path, stays)[0] == CONTENTS
        with pytest.raises(PermissionDenied):
            open_seal_file(path, left)
        file = path.read_bytes()[: -aead.DIGEST_SIZE]
        start = file[: unlock._measure_start(file)]
        return aead.open_salted(known.key, unlock._BODY_INFO, file[len(start) :], start)

    with pytest.raises(OpenFailed):
        attack()
    for_keys = SealKey.for_keys

    def same_seal_key(self: SealKey, halves: Iterable[UnlockKeyHalf], entropy: Entropy) -> SealKey:
        draws = iter([self.key.reveal()])
        first = entropy.token
        with monkeypatch.context() as patched:
            patched.setattr(entropy, "token", lambda size: next(draws, None) or first(size))
            return for_keys(self, halves, entropy)

    monkeypatch.setattr(SealKey, "for_keys", same_seal_key)
    assert CONTENTS.root_key.reveal() in attack()


@pytest.mark.threat("T-91")
@pytest.mark.control("T-91", without="cluster/seal/offline_key.py::open_sealed")
def test_manager_refuses_a_key_file_forged_from_the_public_part_of_its_unlock_key(
    tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A manager's key file holds the store's encryption keys. An attacker who could forge that file
    could make the manager accept a store that the attacker wrote.
    """
    entropy, path = SeededEntropy(seed), tmp_path / "seal"
    key = UnlockKey.generate(entropy)
    thief = UnlockKeyHalf(key.half.public_key, verifier=SecretBytes(bytes(32)))
    present = create_seal_file(tmp_path / "own", UnlockKey.generate(entropy), CONTENTS, entropy)
    rewrite_seal_file(path, present.for_keys([thief], entropy), CONTENTS, entropy)
    with pytest.raises(PermissionDenied):
        open_seal_file(path, key)

    def without_proof(
        private_key: SecretBytes, _proof: SecretBytes, purpose: str, info: bytes, *rest: bytes
    ) -> SecretBytes:
        sealed, bound = rest
        inner = aead.hpke_open(private_key, purpose, bound, sealed)
        guessed = SecretBytes(bytes(32))
        return SecretBytes(aead.open_salted(guessed, info, inner.reveal(), bound))

    monkeypatch.setattr(offline_key, "open_sealed", without_proof)
    assert open_seal_file(path, key)[0] == CONTENTS


@pytest.mark.threat("T-92")
@pytest.mark.control("T-92", without="cluster/control/operations/keys.py::is_unlock_key")
async def test_manager_cannot_join_with_removed_unlock_key(
    founded: InitialisedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A joining manager receives the root encryption key, so it must have a current unlock key.

    The test uses the cluster's original unlock key. That key could be accepted by mistake, because
    the store keeps a value for verifying it even after its removal.
    """
    other = UnlockKey.generate(founded.entropy).half
    stored = founded.store.view.cluster.rows[CLUSTER_ID]
    keys = (unlock_key_entry("bob", other, 0.0, "ada"),)
    changed = msgspec.structs.replace(stored.record, unlock_keys=keys)
    await founded.store.commit(Write((Replace(stored, changed),)))
    join_request = await build_join_request(founded, hpke_keypair().public_key)
    with pytest.raises(PermissionDenied, match="unlock key"):
        await build_admission(founded).admit(join_request, "127.0.0.2")
    monkeypatch.setattr(
        admission_module,
        "is_unlock_key",
        lambda cluster, verifier: cluster.unlock_verifier == verifier,
    )
    assert (await build_admission(founded).admit(join_request, "127.0.0.2"))["sealed"]


def test_manager_refuses_a_key_file_whose_header_was_copied_from_another_key_file(
    tmp_path: Path, seed: int
):
    entropy, path = SeededEntropy(seed), tmp_path / "seal"
    keys = [UnlockKey.generate(entropy) for _ in range(2)]
    halves = [key.half for key in keys]
    present = create_seal_file(path, keys[0], CONTENTS, entropy)
    own, other = (present.for_keys(halves, entropy) for _ in range(2))
    rewrite_seal_file(path, replace(own, start=other.start), CONTENTS, entropy)
    for key in keys:
        with pytest.raises(IntegrityError):
            open_seal_file(path, key)
