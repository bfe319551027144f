"""The pytest plugins of this project, which the top `conftest.py` loads."""
