#include "types/geohash.h"

#include "base/pyutil.h"

/* Return the centre of the cell whose number is in the even bits, from -`limit` to `limit`
   degrees. */
static double
geohash_decode_axis(uint64_t bits, double limit)
{
    bits &= 0x5555555555555555;
    bits = (bits | bits >> 1) & 0x3333333333333333;
    bits = (bits | bits >> 2) & 0x0f0f0f0f0f0f0f0f;
    bits = (bits | bits >> 4) & 0x00ff00ff00ff00ff;
    bits = (bits | bits >> 8) & 0x0000ffff0000ffff;
    bits = (bits | bits >> 16) & 0x00000000ffffffff;
    double size = limit * 2, count = 67108864, cell = (double)bits;
    double low = -limit + cell / count * size, high = -limit + (cell + 1) / count * size;
    double middle = (low + high) / 2;
    return middle > limit ? limit : middle > -limit ? middle : -limit;
}

/* Return the largest difference in longitude between a circle's centre and its points. All angles
   are in radians. */
static double
geohash_longitude_span(double latitude, double radius)
{
    const double quarter = 3.14159265358979323846 / 2;
    /* A circle around a pole covers all longitudes. */
    return fabs(latitude) + radius < quarter ? asin(sin(radius) / cos(latitude)) : 2 * quarter;
}

PyObject *
geohash_find_near(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t nargs)
{
    const double radian = 3.14159265358979323846 / 180, earth = 6372797.560856;
    double numbers[3];
    if (nargs != 7 || !PyList_Check(args[1]) || !PyList_Check(args[5])) {
        PyErr_SetString(PyExc_TypeError,
                        "find_near takes keys, a list, numbers, a list and a bool");
        return NULL;
    }
    for (int at = 0; at < 3; at++) {
        numbers[at] = PyFloat_AsDouble(args[2 + at]);
        if (numbers[at] == -1.0 && PyErr_Occurred())
            return NULL;
    }
    double longitude = numbers[0] * radian, centre_latitude = numbers[1] * radian,
           radius = numbers[2];
    PyObject *members = args[1], *found = args[5];
    int plain = args[6] == Py_True;
    Py_buffer keys;
    if (PyObject_GetBuffer(args[0], &keys, PyBUF_SIMPLE) < 0)
        return NULL;
    const double *score = keys.buf;
    Py_ssize_t stop = keys.len / (Py_ssize_t)sizeof(double);
    if (stop > PyList_GET_SIZE(members))
        stop = PyList_GET_SIZE(members);
    double centre_cosine = cos(centre_latitude);
    /* A bounding box rules out most points. Its margin exceeds all rounding errors. */
    double height = radius / earth * 1.000001 + 1e-12,
           width = geohash_longitude_span(centre_latitude, height) * 1.000001;
    for (Py_ssize_t at = 0; at < stop; at++) {
        uint64_t bits = (uint64_t)score[at];
        double latitude = geohash_decode_axis(bits, 85.05112878) * radian;
        if (fabs(latitude - centre_latitude) > height)
            continue;
        double eastward = geohash_decode_axis(bits >> 1, 180) * radian - longitude;
        if (fabs(eastward) > width && fabs(eastward) < 360 * radian - width)
            continue;
        double half = sin(eastward / 2);
        double distance;
        if (half == 0) {
            distance = earth * fabs(latitude - centre_latitude);
        } else {
            double other = sin((latitude - centre_latitude) / 2);
            double root = other * other + centre_cosine * cos(latitude) * half * half;
            distance = 2 * earth * asin(sqrt(root));
        }
        if (distance > radius)
            continue;
        PyObject *member = PyList_GET_ITEM(members, at);
        PyObject *item =
            plain ? Py_NewRef(member) : Py_BuildValue("Odd", member, score[at], distance);
        if (!py_list_append_new(found, item)) {
            PyBuffer_Release(&keys);
            return NULL;
        }
    }
    PyBuffer_Release(&keys);
    Py_RETURN_NONE;
}
