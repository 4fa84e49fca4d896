"""No database login fails during rotations, whether a program rereads its file or is restarted."""

import pytest

from tests.harness.clients.logins import DRAIN_S, HOOK_TYPES, login_trial, make_initial_password

pytestmark = pytest.mark.needs_root


@pytest.mark.parametrize(
    ("hook_types", "by_hand", "by_schedule"),
    [
        pytest.param(["redis"], 2, 0, id="short"),
        pytest.param(HOOK_TYPES, 5, 5, id="long", marks=pytest.mark.long),
    ],
)
def test_no_database_login_fails_during_rotations_even_if_a_manager_is_killed(
    hook_types, by_hand, by_schedule
):
    with login_trial(["reading", "restarted"], hook_types) as trial:
        for _ in range(2):
            trial.cluster.add_agent()
        for account in trial.accounts:
            trial.cluster.create_secret(account.name, make_initial_password(account.name).encode())
        trial.attach_hooks()
        trial.start_replicas("reading", [], ["file", "0"])
        restarting = ["--secrets-as-env", "--restart-on-change"]
        trial.start_replicas("restarted", restarting, ["variable", str(DRAIN_S)])
        trial.run(by_hand, by_schedule)
