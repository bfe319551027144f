/* The arguments and results that the containers of sorted sets have in common: Scores, ScoreMap and
   Ranking. */

#ifndef SENTRIO_TYPES_ZSET_ARGS_H
#define SENTRIO_TYPES_ZSET_ARGS_H

#include "base/platform.h"

/* The results of Scores.put() and Ranking.put(). After adding a member, they instead return the
   allocated size in bytes, which is larger than these codes. */
enum { ZSET_PUT_FULL = -1, ZSET_PUT_UNCHANGED, ZSET_PUT_UPDATED };

/* Read `score_count` scores, none of them NaN. If `has_member`, check that one more argument
   follows, which is bytes. On failure, return 0 with an exception set. */
int zset_args_read_scores(PyObject *const *args, Py_ssize_t nargs, int score_count, int has_member,
                          double *scores);

/* Read two ranks, and clamp them to 0 <= `*start` <= `*stop` <= `total`. On failure, return 0 with
   an exception set. */
int zset_args_read_range(size_t total, PyObject *const *args, Py_ssize_t nargs, size_t *start,
                         size_t *stop);

/* Return whether an item of a dict is a member with a score. Otherwise raise an exception. */
int zset_args_check_item(PyObject *member, PyObject *score);

#endif
