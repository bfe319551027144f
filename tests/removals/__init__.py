"""The safety rules, each with a patch that removes it and a test that then fails.

`docs/internals/safety-rules.md` describes the TOML files in this folder.
"""
