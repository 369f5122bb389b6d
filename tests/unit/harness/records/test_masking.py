"""A secret is no part of what identifies a run, and every other value is."""

import pytest

from harness.records.masking import mask_override, mask_settings
from harness.records.secret_values import refer_to, replace_secrets, write_placeholder

UUIDS = "00000000-1111-2222-3333-444444444444", "00000000-1111-2222-3333-555555555555"
TOKENS = "made-up-2026", "made-up-2027"


def list_forms(key, value):
    """Return the masked forms of a value: as it is built, as it is recorded, and as an override."""
    hidden = replace_secrets(key, value, refer_to)
    recorded = value if hidden == value else write_placeholder(hidden, value)
    return mask_settings({key: value}), mask_settings({key: recorded}), mask_override(f"a.{key}={hidden}")


@pytest.mark.parametrize(
    ("key", "text", "values", "is_same"),
    [
        ("token", "{}", TOKENS, True),
        ("hf_token", "{}", TOKENS, True),
        ("hf_token_read", "{}", TOKENS, True),
        ("kaggle_token", "{}", TOKENS, True),
        ("path", "https://host.invalid/a.csv?sv=2&sig={}", TOKENS, True),
        ("noise", "gauss,sig={}", ("0.1", "2.0"), False),
        ("style_token", "{}", ("sketch01", "sketch02"), False),
        ("path", "https://me:{}@host.invalid/a.csv", TOKENS, True),
        ("path", "https://host.invalid/a.csv?access_token={}", TOKENS, True),
        ("path", "https://me:made-up@host.invalid/{}.csv", ("a", "b"), False),
        ("path", "https://host.invalid/rows?key={}", UUIDS, False),
        ("dataset_key", "{}", UUIDS, False),
        ("answer_token", "{}", ("Answer:", "Result:"), False),
    ],
)
def test_only_a_secret_is_left_out(key, text, values, is_same):
    first, second = (list_forms(key, text.format(value)) for value in values)
    assert [one == other for one, other in zip(first, second, strict=True)] == [is_same] * 3


@pytest.mark.parametrize(
    ("key", "text", "is_same"),
    [
        ("token", "${oc.env:MINE}", True),
        ("login", "${oc.env:HF_TOKEN}", True),
        ("path", "https://me:${oc.env:MINE}@host.invalid", True),
        ("path", "https://me:${oc.env:MINE}@${oc.env:HOST}", False),
        ("answer_token", "${oc.env:WORD}", False),
        ("path", "${oc.env:PWD}/data", False),
        ("path", "http://host.invalid:${oc.env:PORT}", False),
    ],
)
def test_a_recorded_value_from_the_environment_counts_unless_it_is_a_secret(key, text, is_same):
    first, second = (mask_settings(write_placeholder(text, value), key) for value in TOKENS)
    assert (first == second) == is_same


def test_stored_runs_that_differ_in_a_hidden_word_stay_apart():
    recorded = [write_placeholder(refer_to(word), word) for word in ("Answer:", "Result:")]
    assert mask_settings(recorded, "answer_token") == recorded
