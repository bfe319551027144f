/* Members: the Python type for the members of a set, which are stored as set.h describes.
   types/set/members.py documents the methods and has the fallback. */

#ifndef SENTRIO_TYPES_MEMBERS_H
#define SENTRIO_TYPES_MEMBERS_H

#include "base/platform.h"

extern PyTypeObject members_type;

#endif
