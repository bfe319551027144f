"""Makes an authority and a certificate for hosts: `certificates.py FOLDER HOST ...`.

The files have the names that cert-manager gives them in Kubernetes: tls.crt, tls.key and ca.crt.
The authority's key is not kept. To renew the certificates, remove the files and run this again.
The servers load them by themselves.
"""

import sys
from pathlib import Path

import trustme


def main(folder: Path, hosts: list[str]) -> None:
    """Write the files, unless they exist."""
    if (folder / "ca.crt").exists():
        return
    authority = trustme.CA(organization_name="Sentrio")
    issued = authority.issue_cert(*hosts, "localhost", "127.0.0.1", "::1")
    key = folder / "tls.key"
    key.touch(mode=0o600)
    key.write_bytes(issued.private_key_pem.bytes())
    (folder / "tls.crt").write_bytes(b"".join(part.bytes() for part in issued.cert_chain_pems))
    authority.cert_pem.write_to_path(str(folder / "ca.crt"))


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
