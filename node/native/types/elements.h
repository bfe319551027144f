/* Elements: the Python type for the elements of a list, which are stored as quicklist.h describes.
   types/list/elements.py documents the methods and has the fallback. */

#ifndef SENTRIO_TYPES_ELEMENTS_H
#define SENTRIO_TYPES_ELEMENTS_H

#include "base/platform.h"

extern PyTypeObject elements_type;

#endif
