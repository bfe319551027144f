#!/usr/bin/env bash
# GCC 12.2.0: at -O2, a helper function that only prefetches is removed with all its calls.
#
# __builtin_prefetch has no side effect, so GCC takes such a function for pure, and drops a call whose result is not used.
# The same lines survive if they are written in the caller, or are followed by an empty `asm volatile`. There is no warning.
#
# Output: "in a helper: 0, with asm: 2, in the caller: 2" (the prefetch instructions in the program).
# Exits with 0 as long as this is so. Usage: gcc-prefetch.sh (needs micromamba, on x86-64)
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
MAMBA_ROOT_PREFIX=$folder/mamba micromamba create -q -y -p "$folder/gcc" -c conda-forge gcc_impl_linux-64=12.2.0
gcc=$folder/gcc/bin/x86_64-conda-linux-gnu-gcc
"$gcc" --version | sed -n 1p
cat >"$folder/table.c" <<'C'
typedef struct { char **slots; long mask, size; } Table;

static inline long index_of(const Table *table, long hash) {
    long index = hash & table->mask;
    return index < table->size ? index : index & table->mask >> 1;
}

#define BODY \
    __builtin_prefetch(table->slots[index_of(table, hashes[1])]); \
    __builtin_prefetch(&table->slots[index_of(table, hashes[2])]); \
    AFTER

static void look_ahead(const Table *table, const long *hashes) { BODY }

char *find(const Table *table, const long *hashes) {
    CALL
    return table->slots[index_of(table, hashes[0])];
}
C
count() {
    "$gcc" -O2 -S -o - "-DCALL=$1" "-DAFTER=$2" "$folder/table.c" | grep -c prefetcht0 || true
}
call='look_ahead(table, hashes);'
echo "in a helper: $(count "$call" ''), with asm: $(count "$call" '__asm__ volatile("");'), in the caller: $(count BODY '')" |
    tee "$folder/output"
diff "$folder/output" - <<'EXPECTED'
in a helper: 0, with asm: 2, in the caller: 2
EXPECTED
