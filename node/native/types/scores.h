/* Scores: the Python type for a small sorted set, which is stored as score_array.h describes.
   types/zset/small_scores.py documents the methods and has the fallback. */

#ifndef SENTRIO_TYPES_SCORES_H
#define SENTRIO_TYPES_SCORES_H

#include "base/platform.h"

extern PyTypeObject scores_type;

#endif
