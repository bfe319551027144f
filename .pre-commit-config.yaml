# To use it: pipx install pre-commit && pre-commit install
# The hook runs the checks of CI, with the same tools, so the two cannot disagree.
repos:
  - repo: local
    hooks:
      - id: check
        name: ./run check --fix
        entry: ./run check --fix
        language: system
        pass_filenames: false
        files: '\.(py|pyi|c|h|sh)$|^(run|pyproject\.toml|\.clang-format)$'
