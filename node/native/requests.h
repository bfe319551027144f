/* How the key table writes its keys as the commands that recreate them.

   This is for the same keys as records.h. Others are written by persistence/key_writer.py, in the
   same form. */

#define ELEMENTS 64 /* of each command */

static unsigned char *
write_head(unsigned char *to, char mark, size_t number)
{
    *to++ = mark;
    to = write_integer(to, number);
    memcpy(to, "\r\n", 2);
    return to + 2;
}

static unsigned char *
write_word(unsigned char *to, const void *text, size_t size)
{
    to = write_head(to, '$', size);
    memcpy(to, text, size);
    memcpy(to + size, "\r\n", 2);
    return to + size + 2;
}

/* Write an element of a packed value, and move to the next one. */
static unsigned char *
write_packed(unsigned char *to, int kind, const unsigned char **from, const unsigned char *end)
{
    const unsigned char *at = *from;
    if (kind == HASH) {
        const unsigned char *text = at + HEAD + at[NAME_SIZE];
        to = write_word(to, at + HEAD, at[NAME_SIZE]);
        to = write_word(to, text, at[TEXT_SIZE]);
        *from = text + at[TEXT_SIZE];
    } else if (kind == SORTED_SET) {
        Scored member = {0};
        unsigned char score[LONGEST_SCORE];
        *from = read_scored(at, end, &member);
        to = write_word(to, score, print_score(score, member.score));
        to = write_word(to, member.text, member.size);
    } else {
        to = write_word(to, at + 1, *at);
        *from = at + 1 + *at;
    }
    return to;
}

/* Return how many elements there are. */
static size_t
count_packed(int kind, const unsigned char *at, const unsigned char *end)
{
    size_t count = 0;
    for (Scored member; at < end; count++)
        at = kind == HASH         ? at + HEAD + at[NAME_SIZE] + at[TEXT_SIZE]
             : kind == SORTED_SET ? read_scored(at, end, &member)
                                  : at + 1 + *at;
    return count;
}

static unsigned char *
write_collection(unsigned char *to, Entry *entry)
{
    static const char *const names[] = {
        [HASH] = "HMSET", [SET] = "SADD", [SORTED_SET] = "ZADD", [LIST] = "RPUSH"};
    int kind = packed_kind(entry), words = kind == HASH || kind == SORTED_SET ? 2 : 1;
    unsigned char value[SMALL];
    size_t size = inner_size(entry);
    memcpy(value, value_place(entry), size);
    if (kind == SET)
        *value &= ~PACKED_INTSET;
    const unsigned char *at = value, *end = value + size;
    for (size_t left = count_packed(kind, at, end), some; left; left -= some) {
        some = Py_MIN(left, ELEMENTS);
        to = write_head(to, '*', 2 + some * words);
        to = write_word(to, names[kind], strlen(names[kind]));
        to = write_word(to, entry->data, entry->key_size);
        for (size_t written = 0; written < some; written++)
            to = write_packed(to, kind, &at, end);
    }
    return to;
}

static unsigned char *
write_requests(const KeyTable *self, Entry *entry, int64_t clock, int may_compress,
               unsigned char *to)
{
    if (is_packed(entry)) {
        to = write_collection(to, entry);
    } else {
        to = write_word(write_head(to, '*', 3), "SET", 3);
        to = write_word(to, entry->data, entry->key_size);
        to = write_word(to, value_place(entry), inner_size(entry));
    }
    if (entry->place >= 0) {
        unsigned char time[20];
        to = write_word(write_head(to, '*', 3), "PEXPIREAT", 9);
        to = write_word(to, entry->data, entry->key_size);
        to = write_word(to, time, write_integer(time, self->deadlines[entry->place]) - time);
    }
    return to;
}

static PyObject *
table_requests(KeyTable *self, PyObject *arguments)
{
    Py_ssize_t at, most;
    if (!PyArg_ParseTuple(arguments, "nn", &at, &most))
        return NULL;
    return write_keys(self, at, most, -1, 0, write_requests);
}
