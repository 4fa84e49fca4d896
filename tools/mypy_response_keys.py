"""A mypy plugin that checks `response.get("field")` as strictly as `response["field"]`.

The plugin changes two things about `get` on a TypedDict:

- The key must be declared. Otherwise a renamed field would silently read as None.
- Even a required field may be missing, because an older manager might not send it.
"""

from collections.abc import Callable

from mypy.errorcodes import TYPEDDICT_ITEM
from mypy.plugin import MethodContext, Plugin
from mypy.plugins.default import typed_dict_get_callback
from mypy.typeops import try_getting_str_literals
from mypy.types import Type, TypedDictType


class ResponseKeys(Plugin):
    """A mypy plugin for `TypedDict.get`: the key must be declared, and may always be missing."""

    def get_method_hook(self, fullname: str) -> Callable[[MethodContext], Type] | None:
        """Return the custom type check if `fullname` is `Mapping.get`, and otherwise None."""
        return _check_get if fullname == "typing.Mapping.get" else None


def _check_get(context: MethodContext) -> Type:
    declared = context.type
    if not isinstance(declared, TypedDictType) or not (context.args and context.args[0]):
        return context.default_return_type
    keys = try_getting_str_literals(context.args[0][0], context.arg_types[0][0])
    if keys is None or not declared.items.keys() >= set(keys):
        message = f"{declared.fallback.type.name} has no key {keys or 'that is not a literal'}"
        context.api.fail(message, context.context, code=TYPEDDICT_ITEM)
    all_optional = declared.copy_modified(required_keys=set())
    return typed_dict_get_callback(context._replace(type=all_optional))


def plugin(_version: str) -> type[Plugin]:
    """Return the plugin; mypy calls this."""
    return ResponseKeys
