"""Programs that run with `python -m`: they fetch other servers, or run further checks."""
