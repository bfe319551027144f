"""The programs that run in the scenarios' client pod. Each answers a line with a line of JSON."""
