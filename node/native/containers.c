/* The extension `containers`: compact storage for hashes, sets, sorted sets and lists. */

#include "base/platform.h"

#include "base/pyutil.h"
#include "types/elements.h"
#include "types/fields.h"
#include "types/members.h"
#include "types/quicklist.h"
#include "types/ranking.h"
#include "types/score_array.h"
#include "types/score_map.h"
#include "types/scores.h"
#include "types/set.h"

static PyModuleDef module_definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "sentrio.node.native.containers",
    .m_size = -1,
};

PyMODINIT_FUNC
PyInit_containers(void)
{
    static PyTypeObject *const types[] = {
        &fields_type,  &members_type,  &scores_type, &score_map_type,
        &ranking_type, &elements_type, NULL};
    /* The extension `key_table` uses these codecs to convert small containers to and from their
       compact serialized form (formats/packed.h). */
    static PackedCodec codecs[PACKED_KINDS];
    codecs[PACKED_HASH] = fields_codec;
    codecs[PACKED_SET] = set_codec;
    codecs[PACKED_ZSET] = score_array_codec;
    codecs[PACKED_LIST] = quicklist_codec;

    heap_api = HEAP_IMPORT_API();
    PyObject *capsule = heap_api ? PyCapsule_New(codecs, PACKED_CODECS_CAPSULE, NULL) : NULL;
    PyObject *module = capsule == NULL ? NULL : py_module_new(&module_definition, types);
    if (module != NULL && PyModule_AddObjectRef(module, "packing", capsule) < 0)
        Py_CLEAR(module);
    Py_XDECREF(capsule);
    return module;
}
