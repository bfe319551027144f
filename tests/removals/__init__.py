"""The safety rules, each with a patch that removes it and a test that then fails.

`./run removals` copies the package, runs the tests once with all rules in place, and then applies
one patch at a time. The copy has no assertions, because they would often stop a server before a
client could see the damage. An unexpected error in a server does not count as noticing the removal.

Add a rule
==========

The list is the TOML files in `tests/removals/`, one for each area. A rule is a table with these
keys:

Key              Meaning
---------------  -----------------------------------------------------------------------------------
`rule`           What must hold, in one sentence

`file`, `patch`  The file, and pairs of old and new text. Each old text must occur once, with any
                 line breaks and indentation

`test`           The ID of a deterministic test that is not marked `long`

`symptom`        What a client of that test sees without the rule

`internal`       Instead of `symptom`, if the test fails on something else: what that is, or which
                 other rule hides the damage

The command prints each failure, but cannot tell whether it is the stated symptom. Check that when
you add a rule.

Most of the tests are in `tests/simulation/safety/`, and run whole servers in virtual time.
`HeldTraffic` delays a chosen message, and a power cut there loses everything that was not fsynced.
A typical one asks for something that a correct server refuses or delays, and fails only if a reply
contradicts an earlier one.

What the list leaves out
========================

The list was made by reading the kernel and its drivers, so nothing proves that it is complete. It
does not cover:

- The operator's tools, apart from the main rules of backups, the archive, a cutover's fence, the
  transactions that `fix` ends, the slots and keys of a shard without a master, the prompts, and
  private files.
- Key-by-key slot moves in plain clusters.
- Timeouts and other rules that only availability needs, except for those that decide who waits for
  a slow disk.
- The fsyncs that spread out the writing of a large file. They protect no data, because the file is
  fsynced again before it is used.
- The C code, which the command does not compile.
- Some checks that repeat another one. For example, interleaved requests start over if they publish
  out of turn, although the commit sorts their messages anyway.
"""
