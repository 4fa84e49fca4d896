"""Users' bytes become text in `cluster/protocol/text.py`, and no other module guesses an encoding.

The check matches the names of codecs in the source. It cannot tell whose bytes a lossy `errors=`
decodes: that is right for another program's output, and wrong for a user's file.
"""

import ast
import re
from collections.abc import Mapping

from tests.rules.imports import find_nodes

CODEC = re.compile(r"utf.?8.?sig|utf.?(16|32).*|latin.?1|iso.?8859.*|cp125\d", re.IGNORECASE)
MAY_NAME_A_CODEC = {
    "agent/mounts/escapes.py": "writes the escapes of Java's properties",
    "cluster/api/request_log.py": "reads HTTP headers",
    "cluster/features/adopt/places.py": "encodes a value, to search files of any encoding for it",
    "cluster/features/vault_api/routes.py": "reads the query of an HTTP request",
    "cluster/protocol/https_client.py": "reads HTTP headers",
    "cluster/protocol/text.py": "decodes users' text",
}


def test_only_listed_modules_name_a_codec_other_than_utf_8(modules: Mapping[str, ast.Module]):
    found = {
        path
        for path, module in modules.items()
        for node in find_nodes(module, ast.Constant)
        if isinstance(node.value, str) and " " not in node.value and CODEC.fullmatch(node.value)
    }
    assert found == MAY_NAME_A_CODEC.keys(), "read a user's text with `decode_text`"
