/* ScoreMap: the scores of a large sorted set by member. types/zset/score_map.py documents the
   methods and has the fallback.

   Each member is an entry of fixed size in a table of buckets (buckets.h):

       | tag: 1 | score: 8 | pointer to the member |

   The member is a bytes object that the set's Ranking shares. */

#ifndef SENTRIO_TYPES_SCORE_MAP_H
#define SENTRIO_TYPES_SCORE_MAP_H

#include "base/platform.h"

#include "types/buckets.h"

enum {
    SCORE_MAP_SCORE_OFFSET = 1,
    SCORE_MAP_MEMBER_OFFSET = SCORE_MAP_SCORE_OFFSET + sizeof(double),
    SCORE_MAP_ENTRY_BYTES = SCORE_MAP_MEMBER_OFFSET + sizeof(PyObject *),
};

extern PyTypeObject score_map_type;

/* Return the score in an entry. */
static inline double
score_map_entry_score(const unsigned char *entry)
{
    double score;
    memcpy(&score, entry + SCORE_MAP_SCORE_OFFSET, sizeof score);
    return score;
}

/* Change the score in an entry. */
static inline void
score_map_set_entry_score(unsigned char *entry, double score)
{
    assert(!isnan(score));
    memcpy(entry + SCORE_MAP_SCORE_OFFSET, &score, sizeof score);
}

/* Return a borrowed reference to the member in an entry. */
static inline PyObject *
score_map_entry_member(const unsigned char *entry)
{
    return py_load_pointer(entry + SCORE_MAP_MEMBER_OFFSET);
}

/* Look up a member. Store its entry, or NULL if it does not exist, and the index of its bucket.
   Return 0 with an exception set if `member` is not bytes. */
int score_map_find(Buckets *self, PyObject *member, Py_ssize_t *index, unsigned char **entry);

/* Add a new member to the bucket that score_map_find() has reported. On failure, return 0 with an
   exception set. */
int score_map_append(Buckets *self, Py_ssize_t index, double score, PyObject *member);

/* Remove a member. Return 0 with KeyError set if it does not exist. */
int score_map_remove(Buckets *self, PyObject *member);

#endif
