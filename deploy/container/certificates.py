"""Makes an authority and a certificate for hosts: `certificates.py FOLDER HOST ...`.

The files have the names that cert-manager gives them in Kubernetes: tls.crt, tls.key and ca.crt.
The authority's key is not kept. To renew the certificates, remove the files and run this again.
The servers load them by themselves.
"""

import sys
from pathlib import Path

from sentrio.cluster.operator.model import authority
from sentrio.cluster.operator.model.local.certificates import LOCAL_HOSTS


def main(folder: Path, hosts: list[str]) -> None:
    """Write the files, unless they exist."""
    if (folder / "ca.crt").exists():
        return
    issuer = authority.create_authority("Sentrio")
    names = list(dict.fromkeys([*hosts, *LOCAL_HOSTS]))
    issued = authority.issue_certificate(issuer, "server", names, authority.AUTHORITY_DAYS)
    key = folder / "tls.key"
    key.touch(mode=0o600)
    key.write_bytes(issued.key)
    (folder / "tls.crt").write_bytes(issued.certificate)
    (folder / "ca.crt").write_bytes(issuer.certificate)


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
