"""Shows that requests waste a manager's CPU time unless they are refused before costly work."""

import pytest

from strongroom.cluster.control.operations.secrets import Secrets
from strongroom.cluster.control.rules.secrets import generators
from strongroom.cluster.pki.csr import ed25519_key
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.components.stores import StoreFixture
from tests.unit.api.lab import ApiLab


@pytest.mark.control("T-71", without="cluster/control/operations/secrets.py::Secrets.check_new")
async def test_no_rsa_key_is_generated_if_secret_name_is_taken(
    stores: StoreFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    lab = ApiLab(stores, await stores.open("m1"))
    await lab.initialise()
    await lab.control.create_secret("taken")
    made: list[int] = []

    def rsa_key(bits: int) -> SecretBytes:
        made.append(bits)
        return ed25519_key()  # a real key that costs nothing

    async def attack() -> int:
        body = {"generator": "rsa", "length": 4096}
        return (await lab.request("POST", "/v1/secrets/taken/generated", body)).status

    monkeypatch.setattr(generators, "rsa_key", rsa_key)
    assert await attack() == 409
    assert made == []
    monkeypatch.setattr(Secrets, "check_new", lambda *_: None)
    assert await attack() == 409
    assert made == [4096]
