/* Blocks of memory, as Python's allocator measures them, and hashes of bytes. */

#include <Python.h>

#if PY_VERSION_HEX >= 0x030E0000
#define hash_bytes Py_HashBuffer
#else
extern Py_hash_t _Py_HashBytes(const void *, Py_ssize_t);
#define hash_bytes _Py_HashBytes
#endif

static inline size_t
round_up(size_t size)
{
    return (size + 15) & ~(size_t)15;
}

/* Return what the allocator takes for a block. */
static inline Py_ssize_t
weigh(size_t size)
{
    return size <= 512 ? round_up(size) : round_up(size + 8);
}

/* The bytes at the head of a hash's field. Its name and its value follow. */
enum { TAG, KIND, NAME_SIZE, TEXT_SIZE, HEAD };

#define ONE_BUCKET 128 /* So many elements are in one bucket, and no packed value has more. */

/* The kinds of values that the key table packs, in the order of `TYPES` in packer.py. */
enum { HASH, SET, SORTED_SET, LIST, KINDS };

/* What it needs of the elements of each kind (../keyspace/packing.h). `save` writes the elements to
   memory with room for `most` bytes, and returns their size, or 0 if that is impossible. `load`
   replaces elements that could be saved, or none, by others, or returns 0 with an exception. */
typedef struct {
    size_t (*save)(PyObject *elements, unsigned char *to, size_t most);
    int (*load)(PyObject *elements, const unsigned char *from, size_t size);
} Packing;

#define PACKED_INTSET 0x80 /* a bit in the first byte of a packed set (members.h) */
#define PACKING "sentrio.node.native.containers.packing"

/* Return the memory of a bytes object. */
static inline Py_ssize_t
weigh_object(PyObject *object)
{
    return weigh(PyBytes_GET_SIZE(object) + 33);
}

/* A snapshot's child shares the memory, and the system copies each page that either process
   changes. The number of references to a text is in its object, so the child reads copies of texts
   instead. */
static int copies_texts;

#define LONGEST_COPIED (1 << 16) /* Of a longer text, one page is a small part. */

static inline PyObject *
refer_to(PyObject *text)
{
    if (__builtin_expect(copies_texts, 0) && PyBytes_GET_SIZE(text) <= LONGEST_COPIED)
        return PyBytes_FromStringAndSize(PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text));
    return Py_NewRef(text);
}

static PyObject *
copy_texts(PyObject *module, PyObject *nothing)
{
    copies_texts = 1;
    Py_RETURN_NONE;
}
