"""Code must ask whether a field can be stored, rather than compare store format numbers."""

import ast
import re

import pytest

from strongroom.cluster.store.records.codec import FORMAT_OF
from tests.rules.imports import find_nodes

DEFINITIONS = {"cluster/seal/keyring.py", "cluster/store/records/codec.py"}
NUMBERED = {
    "cluster/backup/creating.py: FORMAT_3": "backups contain audit exports, which are no records",
    "cluster/backup/export_copies.py: FORMAT_3": "managers copy audit exports from each other",
    "cluster/control/operations/configs.py: FORMAT_3": "new syntax inside a template's text",
    "cluster/control/operations/operators.py: FORMAT_2": "new values of the old field `role`",
    "cluster/control/operations/scheduled.py: FORMAT_2": "new values of the old field `generator`",
    "cluster/cli/delivery/restrictions.py: _FORMAT_WITH_CONFINEMENT": "a client has no view",
    "cluster/control/operations/upgrade.py: NEWEST_FORMAT": "finishes the upgrade",
    "cluster/manager/reporting/status.py: NEWEST_FORMAT": "reports an unfinished upgrade",
}
"""Each remaining use of a format's number, with the reason why no field's name can replace it."""
STORE_FORMAT = re.compile(r"((view|keyring)\.format|store_format|read_status\(\)\)\['format'\])$")


def get_name(node):
    return getattr(node, "id", getattr(node, "attr", ""))


def list_arguments(module, function, position):
    calls = find_nodes(module, ast.Call)
    return [call.args[position] for call in calls if get_name(call.func) == function]


def list_format_numbers(module):
    """Return the constants in `module` that serve as store format versions, such as `FORMAT_2`."""
    names = find_nodes(module, ast.Name, ast.Attribute)
    nodes = {node for node in names if re.fullmatch(r"FORMAT_\d+", get_name(node))}
    nodes.update(list_arguments(module, "require_format", 1))
    for comparison in find_nodes(module, ast.Compare):
        sides = (comparison.left, *comparison.comparators)
        if any(STORE_FORMAT.search(ast.unparse(side)) for side in sides):
            nodes.update(sides)
    return [
        ast.unparse(node)
        for node in nodes
        if isinstance(node, ast.Constant) or get_name(node).isupper()
    ]


def test_store_format_checks_in_the_code_refer_only_to_known_record_fields(modules):
    paths = {
        ast.literal_eval(argument)
        for module in modules.values()
        for function, position in (("can_store", 0), ("require_storable", 1))
        for argument in list_arguments(module, function, position)
    }
    assert paths >= {"secret.revocations", "team"}
    assert paths - FORMAT_OF.keys() == set()


def test_store_format_numbers_appear_only_in_allowlisted_code(modules):
    found = [
        f"{path}: {number}"
        for path, module in modules.items()
        if path not in DEFINITIONS
        for number in list_format_numbers(module)
    ]
    assert sorted(found) == sorted(NUMBERED), "use `view.can_store` or `require_storable`"


@pytest.mark.parametrize(
    "code",
    [
        "view.format < FORMAT_3",
        "number >= keyring.FORMAT_3",
        "3 <= self.store.view.format",
        "store_format > FIRST_FORMAT",
        "require_format(view, 3, 'a note')",
    ],
)
def test_scan_for_store_format_numbers_detects_each_way_of_writing_them(code):
    assert len(list_format_numbers(ast.parse(code))) == 1
