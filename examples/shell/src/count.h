#include <stdio.h>

#define UNIT "words"

int count_words(FILE *text);
