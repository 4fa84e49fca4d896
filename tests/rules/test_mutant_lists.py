"""The files, functions and tests that the configuration of `make mutants` lists still exist."""

import pytest

from tests.search.mutants import targets
from tests.search.mutants.mutations import Mutant


@pytest.fixture(scope="module")
def mutants() -> list[Mutant]:
    return targets.list_all_mutants()


def test_every_mutant_listed_as_harmless_exists_and_has_a_justification(mutants: list[Mutant]):
    harmless = targets.load_harmless()
    stale = harmless.keys() - {mutant.name for mutant in mutants}
    assert stale == set(), "correct or remove them in tests/search/mutants/harmless.toml"
    assert all(harmless.values())


def test_mutation_testing_config_covers_all_encryption_modules_and_cites_existing_tests() -> None:
    seal = {f"cluster/seal/{path.name}" for path in targets.ROOT.glob("cluster/seal/[a-z]*.py")}
    assert seal <= targets.TESTS.keys()
    patterns = " ".join(group for groups in targets.TESTS.values() for group in groups).split()
    assert [
        pattern for pattern in patterns if not any((targets.ROOT / "tests").glob(pattern))
    ] == []


def test_every_function_listed_for_mutation_testing_has_mutants(mutants: list[Mutant]) -> None:
    for file, functions in targets.FUNCTIONS.items():
        assert {mutant.scope for mutant in mutants if mutant.file == file} == functions
