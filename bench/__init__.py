"""The benchmarks, which compare Sentrio with Redis and Valkey: `./run bench --help`.

- :mod:`.registry` lists them. Each is a generator of tables in a module of its own.
- :mod:`.benchmark` makes a subcommand of such a generator.
- :mod:`.results` defines measurements, targets and tables, and their JSON form.
- :mod:`.runner` runs each benchmark in a separate process, and :mod:`.terminal` prints the tables.

Modules that the registry does not name are loads and clients that several benchmarks share.
"""
