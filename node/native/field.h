/* A field of a hash with its value: an entry in a bucket.

       tag, kind, size of the field, size of the value: a byte each
       the field, the value
       the time at which the field expires, if it does: eight bytes

   Fields and values beyond 255 bytes remain bytes objects, and the entry has pointers to them. The
   tag is a part of the hash, so that a search compares hardly any field but the right one. */

#define LONGEST 255

enum { NAME_APART = 1, TEXT_APART = 2, EXPIRES = 4 }; /* the bits of its kind */

static size_t
entry_size(const unsigned char *entry)
{
    return HEAD + entry[NAME_SIZE] + entry[TEXT_SIZE] + (entry[KIND] & EXPIRES ? 8 : 0);
}

static const unsigned char *
text_place(const unsigned char *entry)
{
    return entry + HEAD + entry[NAME_SIZE];
}

static int64_t
entry_time(const unsigned char *entry)
{
    int64_t time = 0;
    if (entry[KIND] & EXPIRES)
        memcpy(&time, text_place(entry) + entry[TEXT_SIZE], 8);
    return time;
}

/* Return a new reference to the field. */
static PyObject *
entry_name(const unsigned char *entry)
{
    if (entry[KIND] & NAME_APART)
        return refer_to(load_object(entry + HEAD));
    return PyBytes_FromStringAndSize((const char *)entry + HEAD, entry[NAME_SIZE]);
}

/* Return a new reference to the value. */
static PyObject *
entry_text(const unsigned char *entry)
{
    const unsigned char *text = text_place(entry);
    if (entry[KIND] & TEXT_APART)
        return refer_to(load_object(text));
    return PyBytes_FromStringAndSize((const char *)text, entry[TEXT_SIZE]);
}

static Py_hash_t
entry_hash(const unsigned char *entry)
{
    if (entry[KIND] & NAME_APART)
        return PyObject_Hash(load_object(entry + HEAD));
    return hash_bytes(entry + HEAD, entry[NAME_SIZE]);
}

static int
has_name(const unsigned char *entry, const char *name, Py_ssize_t size)
{
    if (entry[KIND] & NAME_APART) {
        PyObject *object = load_object(entry + HEAD);
        return PyBytes_GET_SIZE(object) == size && !memcmp(PyBytes_AS_STRING(object), name, size);
    }
    return entry[NAME_SIZE] == size && !memcmp(entry + HEAD, name, size);
}

/* Return how a field or a value is stored: its size in the entry. */
static unsigned char
stored_size(PyObject *text)
{
    return PyBytes_GET_SIZE(text) > LONGEST ? (Py_ssize_t)sizeof text : PyBytes_GET_SIZE(text);
}

/* Store a field or a value in an entry. Return whether it lies apart. */
static int
store(Buckets *self, unsigned char *to, PyObject *text)
{
    if (PyBytes_GET_SIZE(text) > LONGEST) {
        hold(self, text);
        memcpy(to, &text, sizeof text);
        return 1;
    }
    memcpy(to, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text));
    return 0;
}

static int
entry_objects(const unsigned char *entry, PyObject **found)
{
    int many = 0;
    if (entry[KIND] & NAME_APART)
        found[many++] = load_object(entry + HEAD);
    if (entry[KIND] & TEXT_APART)
        found[many++] = load_object(text_place(entry));
    return many;
}

static const Layout field_layout = {entry_size, entry_hash, entry_name, entry_objects};

/* How a small hash becomes bytes, and back (packer.py). They are the entries of its only bucket, if
   these have nothing but fields and values. */

static size_t
save_fields(PyObject *fields, unsigned char *to, size_t most)
{
    const Bucket *bucket = ((Buckets *)fields)->only;
    if (bucket == NULL || bucket->size > most)
        return 0;
    for (size_t at = 0; at < bucket->size; at += entry_size(bucket->data + at))
        if (bucket->data[at + KIND])
            return 0;
    memcpy(to, bucket->data, bucket->size);
    return bucket->size;
}

static int
load_fields(PyObject *fields, const unsigned char *from, size_t size)
{
    size_t at = 0, count = 0;
    for (; at + HEAD <= size && !from[at + KIND]; at += entry_size(from + at))
        count++;
    if (at == size && count && count <= ONE_BUCKET)
        return load_entries((Buckets *)fields, from, size, count);
    PyErr_SetString(PyExc_ValueError, "damaged fields");
    return 0;
}
