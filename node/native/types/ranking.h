/* Ranking: the Python type for the order of a large sorted set, which is stored as sorted_list.h
   describes. types/zset/ranking.py documents the methods and has the fallback. */

#ifndef SENTRIO_TYPES_RANKING_H
#define SENTRIO_TYPES_RANKING_H

#include "base/platform.h"

extern PyTypeObject ranking_type;

#endif
