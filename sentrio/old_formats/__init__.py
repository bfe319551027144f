"""Everything that only serves to open what earlier releases have written.

| module | reads |
| --- | --- |
| :mod:`.archive` | the first names of the fields of a segment |
| :mod:`.deployment` | plans with fewer fields, or a higher `maxmemory` |
| :mod:`.directives` | config files with directives that no longer exist |
| :mod:`.logs` | entries of the command log that nothing writes any more |
| :mod:`.passwords` | changes of the password in `credentials.json` |
| :mod:`.sentinel` | config files that list a cluster's nodes instead of its catalog |
| :mod:`.snapshots` | snapshots that do not name their log |
| :mod:`.up` | the folders of `sentrio up` |

All layers may import this package, so it imports them for types only. File names are spelled out
here, because an old folder keeps its names whatever the present code calls its files.

Two old forms are read elsewhere, because they also arise today. Redis writes files without
checksums, and a cluster without a secret has a catalog without users.
"""
