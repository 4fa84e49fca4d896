"""Every route has a declaration in `cluster/protocol/api`, and every declaration has a route."""

import ast

from fastapi import FastAPI

from strongroom.cluster.api.openapi import declared_operations
from strongroom.cluster.api.router import operation_of
from tests.harness.components.applications import build_mocked_applications, build_mocked_local_api

UNDECLARED = {
    # path: why it has no declaration
    "/openapi.json": "is made from the declarations",
    "/v1/session": "a WebSocket; `protocol/wire.py` declares its messages",
    "/v1.{minor:int}/{path:path}": "refuses every other call of Docker's API",
    "/v1/secret/{path:path}": "Vault's form of the metadata that `/v1/secrets` declares",
    "/v1/sys/internal/ui/mounts/{path:path}": "tells Vault's command the kind of that mount",
}
MAX_TRIVIAL_HANDLERS = 20
"""The allowed number of route handlers that only forward a call.

The remaining ones adapt a method that has other callers, or whose object is created after the
routes.
"""


def find_undeclared_paths(*applications: FastAPI) -> set[str]:
    routes = (route for application in applications for route in application.routes)
    return {route.path for route in routes if operation_of(route) is None}


def test_every_http_route_has_an_api_declaration() -> None:
    assert find_undeclared_paths(*build_mocked_applications().values()) == set(UNDECLARED)


def test_http_route_without_an_api_declaration_is_detected() -> None:
    application = build_mocked_applications()["join"]
    application.add_api_route("/v1/planted", lambda: None)
    assert "/v1/planted" in find_undeclared_paths(application)


def test_every_declared_api_operation_is_served_on_its_declared_port_or_socket() -> None:
    served = {
        (listener, operation_of(route))
        for listener, application in (
            *build_mocked_applications().items(),
            ("admin", build_mocked_local_api()),
        )
        for route in application.routes
    }
    assert [
        operation.name
        for operation in declared_operations()
        if (operation.listener, operation) not in served
    ] == []


def test_operation_names_and_routes_are_unique() -> None:
    operations = declared_operations()
    assert len({operation.name for operation in operations}) == len(operations)
    assert len({(operation.method, operation.path) for operation in operations}) == len(operations)


def is_trivial_handler(node: ast.AST) -> bool:
    """Return whether a node is a route handler that consists of one expression."""
    if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        return False
    is_handler = any("router." in ast.unparse(decorator) for decorator in node.decorator_list)
    body = node.body[1:] if ast.get_docstring(node) else node.body
    return is_handler and len(body) == 1 and isinstance(body[0], ast.Return | ast.Expr)


def test_number_of_trivial_http_route_handlers_does_not_exceed_a_fixed_maximum(modules) -> None:
    """A one-expression handler is usually needless: a route can bind a method directly."""
    found = [
        f"{path}::{node.name}"
        for path, module in modules.items()
        for node in ast.walk(module)
        if is_trivial_handler(node)
    ]
    assert len(found) <= MAX_TRIVIAL_HANDLERS, f"bind the method itself; see router.py: {found}"
