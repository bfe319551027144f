/* The checksum of RDB files: rdb/crc64.py describes it, and has a slower version.

   It is computed for eight bytes at a time. `checksums[n][byte]` is that of a byte before n zeros.
 */

#define REFLECTED 0x95AC9329AC4BC9B5

static uint64_t checksums[8][256];

static void
make_checksums(void)
{
    for (int byte = 0; byte < 256; byte++) {
        uint64_t crc = byte;
        for (int bit = 0; bit < 8; bit++)
            crc = crc >> 1 ^ (crc & 1 ? REFLECTED : 0);
        checksums[0][byte] = crc;
    }
    for (int zeros = 1; zeros < 8; zeros++)
        for (int byte = 0; byte < 256; byte++) {
            uint64_t crc = checksums[zeros - 1][byte];
            checksums[zeros][byte] = crc >> 8 ^ checksums[0][crc & 255];
        }
}

/* checksum(data, crc) */
static PyObject *
bits_checksum(PyObject *module, PyObject *arguments)
{
    Py_buffer data;
    unsigned long long start;
    if (!PyArg_ParseTuple(arguments, "y*K", &data, &start))
        return NULL;
    uint64_t crc = start;
    const unsigned char *at = data.buf, *end = at + data.len;
    for (; end - at >= 8; at += 8) {
        uint32_t low = crc ^ (at[0] | at[1] << 8 | at[2] << 16 | (uint32_t)at[3] << 24);
        uint32_t high = crc >> 32 ^ (at[4] | at[5] << 8 | at[6] << 16 | (uint32_t)at[7] << 24);
        crc = checksums[7][low & 255] ^ checksums[6][low >> 8 & 255] ^ checksums[5][low >> 16 & 255]
              ^ checksums[4][low >> 24] ^ checksums[3][high & 255] ^ checksums[2][high >> 8 & 255]
              ^ checksums[1][high >> 16 & 255] ^ checksums[0][high >> 24];
    }
    for (; at < end; at++)
        crc = crc >> 8 ^ checksums[0][(crc ^ *at) & 255];
    PyBuffer_Release(&data);
    return PyLong_FromUnsignedLongLong(crc);
}
