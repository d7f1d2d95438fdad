"""The package takes the durations that the command line takes."""

import json

import pytest

from ciro._submission import seconds_of


@pytest.mark.parametrize(
    "text", ["90", "1h30m", "30min", "1.5h", "2 m 5 sec", "2000ms", "0.5s", "1h30", "m", "5 weeks"]
)
def test_a_duration_means_what_it_means_on_the_command_line(cli, text):
    done = cli("--json", "job", "submit", "--type", "sha256", "--payload", "", "--timeout", text, code=None)
    if done.returncode:
        with pytest.raises(ValueError, match="is no duration"):
            seconds_of(text)
    else:
        assert seconds_of(text) == json.loads(done.stdout)["timeout_secs"]
