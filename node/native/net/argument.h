/* Argument: a large argument that arrives in chunks. scanner.pyi documents the methods.

   The chunks are received directly into the bytes object that will become the argument:

       | received | missing ...          | \r\n |
                  ^ exported as a writable buffer, up to the end */

#ifndef SENTRIO_NET_ARGUMENT_H
#define SENTRIO_NET_ARGUMENT_H

#include "base/platform.h"

extern PyTypeObject argument_type;

#endif
