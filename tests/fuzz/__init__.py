"""Fuzzes the code that reads untrusted bytes. `./run fuzz` starts it under the sanitizers.

libFuzzer mutates the inputs, guided by the coverage of both the C and the Python code. An input
fails if a sanitizer objects, if it raises an unexpected exception, or if the C code and its Python
counterpart disagree about it. The inputs that were worth keeping stay in `build/fuzz`, so each run
continues the previous one.

A target is a module of this package with the functions `check(data)` and `make_seeds()`.
"""

MAX_INPUT_BYTES = 2048
