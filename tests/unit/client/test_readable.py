"""Human-readable formatting of times, durations, sizes and identities."""

import pytest
from jinja2.filters import do_filesizeformat

from strongroom.cluster.client.readable import format_times_and_names, relative_time, size
from strongroom.cluster.host.system import iso_time
from strongroom.cluster.protocol.parsing import duration_s, format_duration

NOW_S = 1_800_000_000.0


@pytest.mark.parametrize(
    ("ahead_s", "text"),
    [
        (0.5, "just now"),
        (-59, "just now"),
        (20, "in 20 s"),
        (-125, "2 min ago"),
        (3_598, "in 60 min"),
        (-3 * 3_600, "3 hours ago"),
        (30 * 86_400 - 5, "in 30 days"),
        (-100 * 86_400, "3 months ago"),
        (3_650 * 86_400, "in 10 years"),
    ],
)
def test_time_is_formatted_relative_to_now(ahead_s, text):
    assert relative_time(iso_time(NOW_S + ahead_s), NOW_S) == text


@pytest.mark.parametrize("seconds", [0.5, 45, 90, 3_600, 2_592_000, 2_592_001])
def test_formatted_duration_parses_to_the_same_value(seconds):
    assert duration_s(format_duration(seconds)) == seconds


@pytest.mark.parametrize("count", [0, 1, 2, 1_023, 1_024, 511_999, 2**31, 2**41])
def test_size_is_formatted_in_binary_units(count):
    assert size(count) == do_filesizeformat(count, binary=True).replace("Byte", "byte")


@pytest.mark.parametrize(
    ("message", "shown"),
    [
        ("it expires 2027-01-02T21:20:55.961Z; go", "it expires 2027-01-02 21:20:55 UTC; go"),
        ("paused by spiffe://test.strongroom/operator/admin", "paused by operator/admin"),
    ],
)
def test_times_and_identities_in_a_message_are_formatted(message, shown):
    assert format_times_and_names(message) == shown


@pytest.mark.parametrize(
    "message",
    [
        "run `strongroom audit query --since 2027-01-02T21:20:55Z --caller spiffe://a/operator/b`",
        "backup-2027-01-02T21:20:55Z.bin and 2027-01-02T21:20:55Z.bin and at=2027-01-02T21:20:55Z",
    ],
)
def test_commands_and_file_names_in_a_message_stay(message):
    assert format_times_and_names(message) == message
