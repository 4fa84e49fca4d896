"""Replays each file of `transcripts/` on a new simulated cluster, and tests the comparison.

`tests/harness/transcripts/files.py` describes the format.
"""

import pytest

from tests.harness.transcripts.files import TRANSCRIPTS, check_transcript, format_result
from tests.harness.transcripts.masks import Masks

COMMANDS = "# A claim.\n$ printf 'hello\\n'\n$ strongroom secret inspect\n"


@pytest.mark.parametrize("path", TRANSCRIPTS, ids=lambda path: path.stem)
def test_cli_output_matches_the_recorded_transcripts(path):
    check_transcript(path)


@pytest.fixture
def recording(tmp_path, monkeypatch):
    """The path of a newly recorded transcript with standard output, an error and an exit code."""
    path = tmp_path / "sample.txt"
    path.write_text(COMMANDS)
    monkeypatch.delenv("CI", raising=False)
    monkeypatch.setenv("REWRITE", "1")
    check_transcript(path)
    monkeypatch.delenv("REWRITE")
    check_transcript(path)
    return path


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("hello\n", "bye\n", "\n-bye\n\\+hello\n"),
        ("hello\n", "", "\n\\+hello\n"),
        ("\n! ", "\n", "\n\\+! strongroom"),
        ("[2]", "[1]", r"\n-\[1]\n\+\[2]"),
        ("[2]\n", "", r"\n\+\[2]"),
        ("# A claim.\n", "", "must begin with a claim"),
        ("$ printf", "$ echo", "line 2: unknown command `echo`"),
        ("$ printf", "$ printf $M1_API", "line 2: .M1_API is not set"),
        ("$ ", "# ", "has no strongroom command"),
    ],
)
def test_transcript_check_fails_if_the_recorded_cli_session_is_wrong_or_incomplete(
    recording, old, new, message
):
    recording.write_text(recording.read_text().replace(old, new))
    with pytest.raises(pytest.fail.Exception, match=message):
        check_transcript(recording)


def test_rewriting_a_transcript_is_refused_in_ci(recording, monkeypatch):
    monkeypatch.setenv("CI", "true")
    monkeypatch.setenv("REWRITE", "1")
    with pytest.raises(pytest.fail.Exception, match="refused where CI is set"):
        check_transcript(recording)


@pytest.mark.parametrize(
    ("stdout", "lines"),
    [
        ("", []),
        ("\n", ["|"]),
        ("a", ["a", r"\ no newline"]),
        ("a \n", ["'a '", r"\ escaped"]),
        ("a\r\n", [r"'a\r'", r"\ escaped"]),
        *((f"{line}\n", [f"| {line}"]) for line in ("# a", "$ a", "! a", "[1]", "|", r"\ escaped")),
    ],
)
def test_output_cannot_be_mistaken_for_transcript_markup(stdout, lines):
    assert format_result(0, stdout, "") == lines


def test_ids_replaced_by_placeholders_stay_distinct_and_keep_columns_aligned():
    first, second = "a" * 26, "b" * 26
    masked = Masks().apply(f"{first}  {second} and {first}", {})
    assert masked == f"{'<id-1>':26}  <id-2> and <id-1>"
