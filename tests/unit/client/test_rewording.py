"""Released messages keep their wording for scripts, and are reworded for people."""

import pytest

from strongroom.cluster.client.rewording import reword


@pytest.mark.parametrize(
    ("released", "for_people"),
    [
        ("it expires 2027-01-02T21:20:55.961Z; go", "it expires 2027-01-02 21:20:55 UTC; go"),
        ("an overlap of 7200 seconds is", "an overlap of 2h is"),
        ("paused by spiffe://test.strongroom/operator/admin", "paused by operator/admin"),
        ("a manager token takes 1 to 1 uses", "a manager token can be used only once"),
        ("1 of 1 replicas wait for a node", "its task waits for a node"),
        ("1 of 3 replicas wait for a node", "1 of 3 replicas waits for a node"),
        ("give no access (operator: 1, team: 2)", "give no access (1 operator, 2 teams)"),
        ("a secret named 'db' (case is ignored); go", "a secret named 'db'; go"),
        ("it is in step push after 1 s", "it is still storing the value (after 1 s)"),
        ("queued behind one in step push", "queued behind one that is storing the value"),
    ],
)
def test_machine_forms_and_wrong_plurals_are_reworded(released, for_people):
    assert reword(released) == for_people


@pytest.mark.parametrize(
    "message",
    [
        "run `strongroom audit query --since 2027-01-02T21:20:55Z --caller spiffe://a/operator/b`",
        "backup-2027-01-02T21:20:55Z.bin and 2027-01-02T21:20:55Z.bin and at=2027-01-02T21:20:55Z",
        "a secret named 'DB' (case is ignored)",
        "11 of 11 replicas wait, and 21 of 30 replicas wait",
    ],
)
def test_commands_names_and_correct_sentences_stay(message):
    assert reword(message) == message
