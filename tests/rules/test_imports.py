"""Checks which modules may import the manager's code, cryptography and sources of randomness."""

import ast
import importlib
import json
from collections.abc import Mapping
from importlib import metadata
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest

from tests.rules.imports import find_nodes, is_within, list_imported_modules

Modules = Mapping[str, ast.Module]

CRYPTOGRAPHY_USERS = {
    "agent/membership/identity.py": "makes the node's private key",
    "cluster/pki/": "issues and checks certificates",
    "cluster/seal/": "seals and opens records",
}
CERTIFICATE_TYPES = (
    "cryptography.hazmat.primitives.asymmetric.ec",
    "cryptography.hazmat.primitives.serialization",
    "cryptography.x509",
)
KEY_TYPES = {"EllipticCurvePrivateKey", "EllipticCurvePublicKey"}

SHARED_WITH_THE_AGENT = (
    "strongroom.cluster.host",
    "strongroom.cluster.pki",
    "strongroom.cluster.protocol",
)


def find_unshared_imports(module: ast.Module) -> list[str]:
    """Return a module's imports from `strongroom.cluster` that are forbidden in the agent."""
    return [
        name
        for name in list_imported_modules(module)
        if is_within(name, "strongroom.cluster")
        and not any(is_within(name, shared) for shared in SHARED_WITH_THE_AGENT)
    ]


def test_agent_imports_only_allowlisted_modules_from_the_cluster_package(modules: Modules) -> None:
    agent = {path: module for path, module in modules.items() if path.startswith("agent/")}
    strays = [f"{path}: {name}" for path in agent for name in find_unshared_imports(agent[path])]
    assert strays == []
    imported = {name for module in agent.values() for name in list_imported_modules(module)}
    for shared in SHARED_WITH_THE_AGENT:
        assert any(is_within(name, shared) for name in imported), f"{shared} is not used"


@pytest.mark.parametrize(
    "source",
    [
        "from strongroom.cluster.config import Config",
        "from strongroom.cluster import logs",
        "import strongroom.cluster.hook.program",
        "if TYPE_CHECKING:\n    from strongroom.cluster.store import view",
    ],
)
def test_import_of_manager_only_module_is_detected(source: str) -> None:
    assert find_unshared_imports(ast.parse(source))


def test_internal_imports_use_the_strongroom_package_prefix(modules: Modules) -> None:
    """`import cluster` works in a checkout, evades every import rule, and fails when installed."""
    strays = [
        f"{path}: {name}"
        for path, module in modules.items()
        for name in list_imported_modules(module)
        if is_within(name, "cluster") or is_within(name, "agent")
    ]
    assert strays == []


def test_only_the_seal_and_pki_packages_call_the_cryptography_library(modules: Modules) -> None:
    """Other modules may only hold and encode the certificates and keys that seal and pki return."""
    strays = [
        f"{path}: {name}"
        for path, module in modules.items()
        if not path.startswith(tuple(CRYPTOGRAPHY_USERS))
        for name in [*list_cryptography_imports(module), *list_curve_calls(module)]
    ]
    assert strays == [], "do this in strongroom.cluster.seal or strongroom.cluster.pki"


def list_cryptography_imports(module: ast.Module) -> list[str]:
    """Return a module's imports from `cryptography`, except certificate and key types."""
    return [
        name
        for name in list_imported_modules(module, for_types_too=False)
        if is_within(name, "cryptography")
        and not any(is_within(name, allowed) for allowed in CERTIFICATE_TYPES)
    ]


def list_curve_calls(module: ast.Module) -> list[str]:
    """Return the uses of the elliptic curve module `ec`, except its key types."""
    return [
        ast.unparse(node)
        for node in find_nodes(module, ast.Attribute)
        if getattr(node.value, "id", "") == "ec" and node.attr not in KEY_TYPES
    ]


def test_import_lint_counts_signature_verification_as_use_of_the_cryptography_library() -> None:
    module = ast.parse(
        "from cryptography import x509\nfrom cryptography.exceptions import InvalidSignature\n"
        "key: ec.EllipticCurvePublicKey\nkey.verify(signature, data, ec.ECDSA(SHA256()))\n"
    )
    assert list_cryptography_imports(module) == ["cryptography.exceptions.InvalidSignature"]
    assert list_curve_calls(module) == ["ec.ECDSA"]


def test_sources_of_randomness_are_imported_by_only_one_designated_module(modules: Modules) -> None:
    """Only cluster/host/system.py may import `random`, `secrets` or `uuid`.

    Ruff's rules are not enough for this, because they ban only individual functions.
    """
    strays = [
        f"{path}: {name}"
        for path, module in modules.items()
        if path != "cluster/host/system.py"
        for name in list_imported_modules(module)
        if any(is_within(name, source) for source in ("random", "secrets", "uuid"))
        and name != "uuid.UUID"  # only reads and writes them
    ]
    assert strays == [], "take a Clock and an Entropy from strongroom.cluster.host.system"


@pytest.mark.parametrize("package", ["agent", "cluster"])
def test_strongroom_packages_are_not_shadowed_by_another_installation(package: str) -> None:
    file = importlib.import_module(f"strongroom.{package}").__file__
    assert file is not None
    assert Path(file).parents[2] == find_install_directory(metadata.distribution("strongroom"))
    others = set(metadata.packages_distributions().get("strongroom", ())) - {"strongroom"}
    assert others == set()


def find_install_directory(distribution: metadata.Distribution) -> Path:
    """Return the directory where `distribution` is installed; for an editable install, the
    checkout.
    """
    origin = json.loads(distribution.read_text("direct_url.json") or "{}")
    if origin.get("dir_info", {}).get("editable"):
        return Path(unquote(urlsplit(origin["url"]).path))
    return Path(str(distribution.locate_file("")))


@pytest.mark.parametrize("package", ["agent", "cluster"])
def test_package_has_py_typed_marker(root: Path, package: str) -> None:
    assert (root / package / "py.typed").is_file()


def test_import_scanner_finds_imports_inside_functions() -> None:
    module = ast.parse(
        "from typing import TYPE_CHECKING\n"
        "if TYPE_CHECKING:\n    import ssl\n"
        "def late():\n    from os import path\n"
    )
    assert set(list_imported_modules(module)) == {"typing.TYPE_CHECKING", "ssl", "os.path"}
    assert set(list_imported_modules(module, for_types_too=False)) == {
        "typing.TYPE_CHECKING",
        "os.path",
    }
