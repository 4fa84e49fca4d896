"""Lets FastAPI analyse each parameter of a route once in a run, and not for every test's manager.

That analysis builds a pydantic model, and is most of the cost of starting a manager in a test.
Managers in processes of their own are not affected.
"""

import functools
from collections.abc import Iterator

import pytest
from fastapi.dependencies import utils


@pytest.fixture(scope="session", autouse=True)
def _share_route_parameters() -> Iterator[None]:
    # The function is not documented. If a new FastAPI lacks it, the tests are only slower.
    original = getattr(utils, "analyze_param", None)
    cached = original and functools.lru_cache(maxsize=None, typed=True)(original)

    def analyse(**arguments):
        frozen = {
            name: frozenset(value) if isinstance(value, set) else value
            for name, value in arguments.items()
        }
        try:
            return cached(**frozen)
        except TypeError:  # an argument cannot be hashed
            return original(**arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(utils, "analyze_param", analyse, raising=False)
        yield
