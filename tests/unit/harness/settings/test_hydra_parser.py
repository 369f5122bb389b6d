"""Hydra's argument parser keeps the rule of Python 3.14's argparse, on every version of Python."""

import argparse

from harness.commands.run import hydra_main


def test_argparse_is_given_only_strings_as_help(monkeypatch):
    given, add = [], argparse.ArgumentParser.add_argument

    def recorded(parser, *names, **options):
        given.append(options.get("help", ""))
        return add(parser, *names, **options)

    monkeypatch.setattr(argparse.ArgumentParser, "add_argument", recorded)
    flags = hydra_main.get_args_parser()._option_string_actions
    assert {type(each) for each in given} == {str}
    assert "shell completion" in str(flags["--shell-completion"].help) and "jobs" in flags["--multirun"].help
