"""No code decides by looking for one of our sentences in a message.

Such code breaks silently when the sentence is reworded, and whoever controls a part of the message
can steer it. Add a code or a field instead, such as an error's `reason`. The check finds a text of
several words, or a constant that holds one, that is compared with or searched in a message. It also
finds a message that is split, or given to a regular expression.
"""

import ast
import re
from pathlib import Path

import pytest

REPOSITORY = Path(__file__).parents[2]
MESSAGE = re.compile(r"message|reason|notice|detail|error|failure|problem|warning|doubt|why|status")
SEARCHES = {"startswith", "endswith", "find", "index", "count"}
SPLITS = {"split", "rsplit", "partition", "rpartition", "removeprefix", "removesuffix"}
PATTERNS = {"search", "match", "fullmatch", "findall", "finditer"}
ALLOWED = {
    "converts what 0.9.0 stored or sends": {
        "agent/programs/notifications/on_change.py",
        "cluster/control/rules/conversions/former_tasks.py",
        "cluster/control/rules/conversions/overruled_rotations.py",
        "cluster/features/audit_reports/older_entries.py",
        "cluster/protocol/notices.py",
    },
    "the text is not ours, but Python's, a library's, Docker's or the kernel's": {
        "agent/config.py",
        "agent/features/volume_plugin/blocked.py",
        "cluster/cli/shared/arguments.py",
        "cluster/host/swap.py",
        "cluster/manager/lifecycle.py",
    },
    "the text is no sentence, but a stream's name, a list of ids or the program's prefix": {
        "agent/output.py",
        "cluster/features/adopt/compose.py",
        "cluster/features/audit_reports/deliveries.py",
    },
    "only changes how a text is shown, or shortens it for those who may read all of it": {
        "cluster/cli/services/service_tasks.py",
        "cluster/client/audit_entries.py",
        "cluster/client/cluster_flag.py",
        "cluster/control/rules/rights/audited_settings.py",
        "cluster/features/ui/advice.py",
        "cluster/features/ui/commands.py",
        "cluster/protocol/errors.py",
        "cluster/protocol/printable.py",
    },
}


def is_sentence(node, constants):
    match node:
        case ast.Constant(str(text)):
            return bool(re.search(r"\w \S|\w $", text))
        case (
            ast.JoinedStr(parts)
            | ast.Tuple(parts)
            | ast.Set(parts)
            | ast.Call(args=[ast.Set(parts)])
        ):
            return any(is_sentence(part, constants) for part in parts)
        case ast.Name(name) | ast.Attribute(attr=name):
            return name in constants and not is_member(node)
    return False


def is_member(node):
    """Return whether `node` looks like `Class.NAME`, which is a code with a constant's name."""
    owner = ast.unparse(node.value).rpartition(".")[2] if isinstance(node, ast.Attribute) else ""
    return owner[:1].isupper()


def is_message(node):
    """Return whether `node` is a variable, a field or a key with the name of a message."""
    return bool(re.search(rf"(?:{MESSAGE.pattern})(?:'])?$", ast.unparse(node)))


def list_constants(tree):
    for node in tree.body:
        match node:
            case ast.AnnAssign(ast.Name(name), value=value) | ast.Assign([ast.Name(name)], value):
                if name.isupper() and is_sentence(value, ()):
                    yield name


def list_matches(tree, constants):
    for node in ast.walk(tree):
        match node:
            case ast.Call(ast.Attribute(text, method)) if method in SPLITS and is_message(text):
                yield ast.unparse(node)
                continue
            case ast.Call(ast.Attribute(_, method), [*_, text]) if method in PATTERNS:
                if is_message(text):
                    yield ast.unparse(node)
                continue
            case ast.Compare(left, _, [right]):
                pairs = [(left, right), (right, left)]
            case ast.Call(ast.Attribute(text, method), [wanted, *_]) if method in SEARCHES:
                pairs = [(text, wanted)]
            case _:
                continue
        if any(is_sentence(b, constants) and MESSAGE.search(ast.unparse(a)) for a, b in pairs):
            yield ast.unparse(node)


def test_no_module_matches_a_sentence_unless_it_is_listed_with_a_reason():
    paths = [path for top in ("agent", "cluster") for path in (REPOSITORY / top).rglob("*.py")]
    trees = {str(path.relative_to(REPOSITORY)): ast.parse(path.read_text()) for path in paths}
    public = {name for tree in trees.values() for name in list_constants(tree) if name[0] != "_"}
    found = {
        path: matches
        for path, tree in trees.items()
        if (matches := list(list_matches(tree, public.union(list_constants(tree)))))
    }
    allowed = set().union(*ALLOWED.values())
    assert {path: found[path] for path in found.keys() - allowed} == {}
    assert allowed - found.keys() == set(), "these need no exception any more"


@pytest.mark.parametrize(
    ("code", "is_match"),
    [
        ("error.message.startswith('no manager answers')", True),
        ("'does not verify' in str(error)", True),
        ("rotation.error in {rules.GIVEN_UP}", True),
        ("progress['reason'] == f'paused by {name}'", True),
        ("entry['detail'].partition(': ')[2]", True),
        ("re.findall(r'member (.+):', entry.detail)", True),
        ("entry.resource.partition('/')", False),
        ("error.reason is Reason.GIVEN_UP", False),
        ("error.code == 'not_found'", False),
    ],
)
def test_check_tells_a_sentence_from_a_code(code, is_match):
    assert any(list_matches(ast.parse(code), {"GIVEN_UP"})) is is_match
