"""Which settings count as secrets, and that hiding them changes no value."""

import os

import pytest
from omegaconf import OmegaConf

from harness.environment import hidden
from harness.errors import UserError
from harness.records import secret_values
from harness.records.secret_values import hide_arguments, hide_script_arguments
from harness.settings.secret_settings import hide_secrets_, require_secrets, take_secrets
from harness.settings.varied import parsed


@pytest.fixture(autouse=True)
def forget_secrets(monkeypatch):
    monkeypatch.setattr(os, "environ", dict(os.environ))
    monkeypatch.setattr(hidden, "_variables", {})
    monkeypatch.setattr(secret_values, "_values", {})


@pytest.mark.parametrize(
    "override",
    [
        "+a.token=dummy4711",
        "+a.hf_token='dummy4711, \\'$x'",
        "+a.password=47114711",
        "+a={_target_: m.f, apiKey: dummy4711, names: [b, 'c d'], size: 1e-3, on: true, off: null}",
        "+a.auth=[me,dummy4711]",
        "+a.path=https://me:dummy4711@host.invalid/a.csv",
        "+a.path='postgresql://me:dummy@4711@host.invalid:5432/db'",
        "+a.path='https://host.invalid/a.csv?part=1&access_token=dummy4711&X-Amz-Signature=47114711'",
        "+a.path=https://dummy4711dummy4711dummy4711@host.invalid/a.git",
        "+a.api_keys=[dummy4711,other4711]",
        "+a.api_keys={first: dummy4711}",
        "+a.hf_token_read=hf_dummy4711",
        "+a.shop_token=/dummy4711+Qx",
        "+a.kaggle_token=dummy4711",
        f"+a.login=hf_{'dummy4711' * 4}",
        f"+a.command='fetch --as ghp_{'dummy4711' * 4} rows'",
    ],
)
def test_a_secret_is_hidden_whether_typed_or_written_and_the_setting_keeps_its_value(override):
    def read(word):
        (setting,) = parsed([word])
        return OmegaConf.create({setting.key_or_group.rpartition(".")[2]: setting.value()})

    (typed,) = hide_arguments([override])
    require_secrets([typed])
    assert hide_arguments([typed]) == [typed]
    written = read(override)
    hide_secrets_(written)
    for config in (read(typed), written):
        assert "4711" not in OmegaConf.to_yaml(config)
        assert OmegaConf.to_container(config, resolve=True) == OmegaConf.to_container(read(override))


def test_counts_tokens_of_tokenizers_and_plain_addresses_are_no_secrets():
    overrides = ["a.max_tokens=4096", "a.pad_token=endoftext", "a.token=true", "a.token=50256", "a.my_token='<s>'"]
    overrides += ["a.key=label", "a.tokenizer=gpt2", "a.token=${oc.env:MINE}", "a.path=ssh://git@host.invalid:22/a"]
    overrides += ["a.path=https://${oc.env:USER}:${oc.env:MINE}@host.invalid", "a.token=null", "a.token=[", "~a.token"]
    overrides += ["a.answer_token=Answer:", "a.answer_token='The answer is'", "a.sentinel_token=extra_id_0"]
    overrides += ["a.pad_token=madeupword0000", "a.role_token=assistant", "a.api_key_file=keys2024.txt", "a.b=hf_bert"]
    overrides += ["a.placeholder_token=style01", "a.image_token=image_placeholder", "a.private_keys=[age,income]"]
    assert hide_arguments(overrides) == overrides


@pytest.mark.parametrize("value", ["QwErTyUiOpAsDf", "'Token made1up2value3'", "pk.made1up2.wxyz"])
def test_the_token_of_an_unknown_service_is_hidden(value):
    assert secret_values.PREFIX in hide_arguments([f"a.service_token={value}"])[0]


def test_a_word_that_an_earlier_release_has_hidden_is_found_again():
    saved = [f"+a.answer_token={secret_values.refer_to('Answer:')}"]
    assert take_secrets(saved, ["-m", "+a.answer_token=Answer:"]) == ["-m"]
    require_secrets(saved)
    secret_values._values.clear()
    hide_secrets_(OmegaConf.create({"other_token": "Result:"}))
    assert secret_values.reveal_secrets(secret_values.refer_to("Result:")) == "Result:"


def test_each_value_of_a_sweep_and_the_flags_of_a_script_are_hidden():
    (override,) = parsed(hide_arguments(["a.token=dummy4711,dummy0815"]))
    assert len(set(override.sweep_string_iterator())) == 2 and "dummy" not in override.input_line
    words = hide_script_arguments(["--hf-token", "dummy4711", "--api_key=dummy0815", "--max-tokens", "4096"])
    assert "dummy" not in str(words) and words[-2:] == ["--max-tokens", "4096"]


def test_a_saved_command_asks_for_its_secret_and_takes_a_new_value():
    saved = hide_arguments(["seed=0,1", "+a.token=dummy4711"])
    secret_values._values.clear()
    with pytest.raises(UserError, match=r"secret of a.token: type \+a.token=SECRET"):
        require_secrets(saved)
    assert take_secrets(saved, ["-m", "a.token=dummy0815"]) == ["-m"]
    require_secrets(saved)
    assert secret_values.reveal_secrets(saved[1]) == "+a.token=dummy0815"
