"""Tokens, digests and verifiers are compared in constant time, not by `==`, `in` or `match`.

`ALLOWED` lists each exception, with the reason why its timing reveals nothing.
"""

import ast
import re
from collections.abc import Iterator, Mapping

import pytest

from tests.rules.imports import find_nodes

pytestmark = pytest.mark.threat("T-11")

PROOF = re.compile(
    r"(^|_)(digest|hexdigest|verifier|unlock_verifier|serial|hmac|mac|token|unlock_key)$"
)
_BY_VALUE = ast.Eq | ast.NotEq | ast.In | ast.NotIn
ALLOWED = {
    "cluster/features/setup/units.py: hashlib.sha256(content).hexdigest() not in known": (
        "of unit files that everybody may read"
    ),
    "cluster/control/operations/keys.py: verifier in valid": (
        "they are `SecretBytes`, which compare in constant time"
    ),
    "cluster/manager/recovery/new_authorities.py: half.verifier in verifiers": "the same",
    "cluster/control/rules/secrets/imports.py: noted.path_digest == file[:_FILE_ID_BYTES]": (
        "of the path of an imported file, which the caller has named; no right follows from it"
    ),
    "cluster/control/rules/secrets/imports.py: noted.path_digest != latest.path_digest": "the same",
    "cluster/backup/due.py: saved.get(name, digest) != digest": "both are the store's own",
    "cluster/control/operations/image_signatures.py: digest in signature.digests": (
        "public digests of images, in a search"
    ),
    "cluster/backup/file.py: _read(read, aead.DIGEST_SIZE) != digest.digest()": (
        "tells accidents in a file, whose end is sealed too"
    ),
    "agent/membership/joining.py: joined.bundle.root_digest() != token.root_digest": (
        "digests of public certificates"
    ),
    "agent/membership/trust.py: bundle.root_digest() == token.root_digest": "the same",
    "cluster/features/sign_on/login_command.py: context.sign_on.root_digest != place.root_digest": (
        "the same"
    ),
    "cluster/pki/trust_bundle.py: hashlib.sha256(der).hexdigest() == root_digest": "the same",
    "cluster/control/operations/enrolment.py: key == digest": "a public key's",
    "cluster/control/operations/enrolment.py: key != digest": "the same",
    "cluster/control/operations/node_trust.py: request.digest in node.public_keys": "the same",
    "cluster/control/rules/recovery/admission.py: serial in own_serials": (
        "of certificates that TLS has verified or this manager has issued"
    ),
    "cluster/control/operations/operators.py: serial == in_use": "the same",
    "cluster/control/operations/enrolment.py: serial in (presented, *repeats)": (
        "which certificates stay on record, after the node has been authenticated"
    ),
    "cluster/control/operations/enrolment.py: (old.serial, old.key_digest) not in set(known)": (
        "a certificate's serial and public key, which its key has signed for"
    ),
    "cluster/control/rules/identity/authorities.py: status.record.serial in node.serials[:1]": (
        "which certificate a node uses; no right follows from it"
    ),
    "cluster/control/rules/exposure/lost_writes.py: presented.serial in node.serials": (
        "of a certificate whose key the caller has shown; no right follows from it"
    ),
    "cluster/features/audit_reports/operations.py: digest != head.digest": "of signed links",
    "cluster/features/audit_reports/former_authorities.py: digest_checkpoint(end) != "
    "former.checkpoint_digest": "of a checkpoint, which is no secret",
    "cluster/control/requests.py: (record.caller, record.digest) != "
    "(context.principal.name, context.digest)": "keyed, of the caller's own request",
    "cluster/dispatcher/presence.py: _digest(session.agent) == status.agent": (
        "of an agent's boot id and public keys"
    ),
    "cluster/seal/unlock.py: aead.digest(content) != digest": "tells accidents in one's own file",
    "cluster/store/audit_export.py: named.get(stream) != (head.sequence, head.digest)": (
        "of links that were opened and verified"
    ),
}


def find_unsafe_comparisons(module: ast.Module) -> Iterator[str]:
    """Yield each `==`, `in` or `match` with an operand that is named like a token or a digest."""
    for node in find_nodes(module, ast.Compare, ast.Match):
        match node:
            case ast.Compare() if any(isinstance(operator, _BY_VALUE) for operator in node.ops):
                sides = [node.left, *node.comparators]
                if not any(
                    isinstance(side, ast.Constant) for side in sides
                ) and _has_sensitive_name(sides):
                    yield ast.unparse(node)
            case ast.Match() if _has_sensitive_name([node.subject]):
                yield f"match {ast.unparse(node.subject)}"


def _has_sensitive_name(sides: list[ast.expr]) -> bool:
    return any(PROOF.search(name) for side in sides for name in _list_names(side))


def _list_names(side: ast.expr) -> Iterator[str]:
    """Yield the variable, attribute and function names in an operand."""
    match side:
        case ast.Name(id=name) | ast.Attribute(attr=name):
            yield name
        case ast.Call(func=function, args=arguments):
            yield from _list_names(function)
            for argument in arguments:
                yield from _list_names(argument)
        case ast.Tuple(elts=parts) | ast.Set(elts=parts) | ast.List(elts=parts):
            for part in parts:
                yield from _list_names(part)
        case ast.Subscript(value=value):
            yield from _list_names(value)
        case _:
            return


def test_tokens_and_digests_are_compared_in_constant_time(
    modules: Mapping[str, ast.Module],
) -> None:
    found = {
        f"{path}: {comparison}"
        for path, module in modules.items()
        for comparison in find_unsafe_comparisons(module)
    }
    assert found - set(ALLOWED) == set(), "use hmac.compare_digest, or list it with its reason"
    assert set(ALLOWED) - found == set(), "gone: take them off the list"


@pytest.mark.parametrize(
    "source",
    [
        *("a.digest == b", "x != token", "hash(c).hexdigest() == d", "(e, f.verifier) != g"),
        *("digest in known", "a in (b, c.token)", "token not in {d}", "e < f.digest == g"),
        "match token:\n    case _: pass",
        "match (a, b.digest):\n    case _: pass",
    ],
)
def test_timing_lint_detects_variable_time_comparison_of_token_or_digest(source: str) -> None:
    assert list(find_unsafe_comparisons(ast.parse(source)))


@pytest.mark.parametrize(
    "source", ["a.token_id == b", "len(x) != 3", "serials == []", "a is token", "'-' in token"]
)
def test_timing_lint_ignores_harmless_comparison(source: str) -> None:
    assert list(find_unsafe_comparisons(ast.parse(source))) == []
